"""A Django project whose tests need its own runner. ``POSTGRES_HOST`` replaces SQLite."""

import os

from django.conf import settings
from django.core.management import execute_from_command_line

DATABASE = {"ENGINE": "django.db.backends.sqlite3"}
if host := os.environ.get("POSTGRES_HOST"):
    DATABASE = {"ENGINE": "django.db.backends.postgresql", "HOST": host, "USER": "app", "NAME": "a"}

if __name__ == "__main__":
    settings.configure(
        DATABASES={"default": DATABASE, "replica": {**DATABASE, "TEST": {"MIRROR": "default"}}},
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        INSTALLED_APPS=["club"],
        ROOT_URLCONF="club.urls",
        SECRET_KEY="not secret",
        TEST_RUNNER="club.runner.Runner",
        USE_TZ=True,
    )
    execute_from_command_line()
