"""Runs the library's migrations, and enqueues a job."""

import os

import django
from django.core.management import call_command

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django.setup()
call_command("migrate", verbosity=0)

from jobs import handle

handle.enqueue(1)
