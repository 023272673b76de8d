from django.db import models


class Account(models.Model):
    balance = models.IntegerField(default=100)
    visits = models.IntegerField(default=0)


class Member(models.Model):
    name = models.TextField(unique=True)
