from django.db import models


class Invoice(models.Model):
    month = models.IntegerField()
    is_sent = models.BooleanField(default=False)


class Account(models.Model):
    name = models.TextField()
    balance = models.IntegerField(default=0)
    options = models.JSONField(default=dict)

    def save(self, **options):
        if self._state.adding and Account.objects.filter(name=self.name).exists():
            raise ValueError("The name is taken.")
        super().save(**options)

    def deposit(self):
        self.balance = int(self.balance) + self.options.pop("pending")
        self.save()
