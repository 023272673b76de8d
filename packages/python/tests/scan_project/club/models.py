import uuid
from datetime import timedelta

from django.db import models


class Town(models.Model):
    name = models.CharField(max_length=40)
    visits = models.IntegerField(default=0)


class Member(models.Model):
    points = models.IntegerField(default=0)
    notice = models.DurationField(default=timedelta(days=30))


class Card(models.Model):
    key = models.UUIDField(default=uuid.uuid4, unique=True)
    stamps = models.IntegerField(default=0)


class Code(models.Model):
    expires = models.DateTimeField()
    expires_unix = models.BigIntegerField()
    uses = models.IntegerField(default=0)
