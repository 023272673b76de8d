from django.db import models


class Invoice(models.Model):
    month = models.IntegerField()
    is_sent = models.BooleanField(default=False)
