"""An adapter that connects the fence to peewee, and a model for adapters to other libraries.

Write `with lock.transaction(PeeweeAdapter(database, "postgresql")):`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import fencelock


@dataclass
class PeeweeAdapter:
    database: Any
    dialect: str

    def transaction(self) -> Any:
        if self.database.in_transaction():
            raise fencelock.InvalidArgument("take the lock outside of atomic()")
        return self.database.atomic()

    def execute(self, transaction: Any, sql: str, values: Sequence[str]) -> Any:
        cursor = self.database.execute_sql(sql.replace("?", self.database.param), values)
        return cursor.fetchone() if cursor.description else None
