"""Adds a category under the root of a django-treebeard tree. With --setup, creates the tree."""

import os
import sys

import django
from django.conf import settings
from django.db import connection, models

database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
settings.configure(DATABASES={"default": database})
django.setup()

# A model can be imported only after the setup.
from treebeard.mp_tree import MP_Node


class Category(MP_Node):
    name = models.TextField()

    class Meta:
        app_label = "catalog"


if "--setup" in sys.argv:
    with connection.schema_editor() as schema:
        schema.create_model(Category)
    Category.add_root(name="Books")
else:
    Category.objects.get(name="Books").add_child(name="Poetry")
