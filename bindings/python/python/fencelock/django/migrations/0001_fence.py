"""Creates the fence table. Each transaction under a lock begins with the row of its lock."""

from typing import Any

from django.db import migrations, models

from fencelock.django._table import create_table, drop_table
from fencelock.django.models import NameField


def create(_: Any, editor: Any) -> None:
    create_table(editor.connection)


def drop(_: Any, editor: Any) -> None:
    drop_table(editor.connection)


class Migration(migrations.Migration):
    atomic = False  # MySQL and MariaDB commit after each statement of this kind
    operations = (
        migrations.CreateModel(
            name="Fence",
            fields=[("name", NameField(primary_key=True)), ("token", models.BigIntegerField())],
            options={"managed": False, "db_table": "fencelock_fence", "default_permissions": ()},
        ),
        migrations.RunPython(create, drop, hints={"model_name": "fence"}),
    )
