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

    def double(self):
        """Must be called in a transaction."""
        account = Account.objects.select_for_update().get(pk=self.pk)
        Account.objects.filter(pk=self.pk).update(balance=2 * account.balance)
