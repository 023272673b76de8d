import django
from django.db import models


class Item(models.Model):
    stock = models.IntegerField(**{"db_default" if django.VERSION >= (5,) else "default": 5})


class Payout(models.Model):
    code = models.CharField(max_length=20)
