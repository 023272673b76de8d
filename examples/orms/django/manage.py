"""A Django project whose test runner creates a database, migrates it, and drops it."""

import os
import sys

import dj_database_url
from django.conf import settings
from django.core.management import execute_from_command_line

if os.environ["DATABASE_URL"].startswith("mysql:"):
    import pymysql

    pymysql.install_as_MySQLdb()

settings.configure(
    DATABASES={"default": dj_database_url.config()},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "ledger"],
    SECRET_KEY="example",
    TIME_ZONE="UTC",
)
execute_from_command_line(sys.argv)
