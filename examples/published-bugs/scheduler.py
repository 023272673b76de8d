"""Runs one pass of django-q's scheduler. With --setup, creates a schedule that is due."""

import os
import sys

import django
from django.conf import settings
from django.core import management

database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
settings.configure(
    DATABASES={"default": database},
    INSTALLED_APPS=["django_q"],
    Q_CLUSTER={"name": "reports", "orm": "default"},
    SECRET_KEY="example",
)
django.setup()

# A model can be imported only after the setup.
from django_q import cluster, models

if "--setup" in sys.argv:
    management.call_command("migrate", verbosity=0)
    models.Schedule.objects.create(func="reports.send", schedule_type=models.Schedule.WEEKLY)
else:
    cluster.scheduler()
