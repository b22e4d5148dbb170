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
    stock: "models.IntegerField[int, int]" = models.IntegerField()

    class Meta:
        app_label = "service"


call_command("migrate", verbosity=0)
with connection.schema_editor() as editor:
    editor.create_model(Product)
