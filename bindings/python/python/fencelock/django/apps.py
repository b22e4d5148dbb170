"""The Django app, which provides the fence table."""

from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.db import connections
from django.db.models.signals import post_migrate

from ._table import create_table


class FencelockConfig(AppConfig):
    name = "fencelock.django"
    label = "fencelock"

    def ready(self) -> None:
        post_migrate.connect(_create_without_migrations, sender=self)


def _create_without_migrations(using: str, **_: Any) -> None:
    """Creates the table if migrations are turned off, as by pytest's ``--no-migrations``."""
    modules = settings.MIGRATION_MODULES
    if "fencelock" in modules and modules["fencelock"] is None:
        create_table(connections[using])
