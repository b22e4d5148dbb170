"""The fence table, as a model."""

from typing import Any

from django.db import models


class NameField(models.TextField):
    """The name of a lock. MySQL and MariaDB store it as bytes."""

    def from_db_value(self, value: str | bytes | None, *_: Any) -> str | None:
        return value.decode() if isinstance(value, bytes) else value


class Fence(models.Model):
    """The highest token that has begun a transaction under a lock.

    The model is unmanaged, because fencelock has the table's SQL, so ``flush`` keeps the rows.
    """

    name = NameField(primary_key=True)
    token = models.BigIntegerField()

    class Meta:
        managed = False
        db_table = "fencelock_fence"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name}: {self.token}"
