"""The reader's own settings and model in a Django service."""

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models

settings.configure(
    INSTALLED_APPS=["fencelock.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "service.db"}},
)
django.setup()


class Product(models.Model):
    stock: models.IntegerField[int, int] = models.IntegerField()

    class Meta:
        app_label = "service"


class Order(models.Model):
    id: models.CharField[str, str] = models.CharField(primary_key=True, max_length=36)

    class Meta:
        app_label = "service"


if not connection.introspection.table_names():
    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(Product)
        editor.create_model(Order)
connection.close()  # a forked worker must not inherit the connection
