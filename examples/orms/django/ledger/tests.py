from decimal import Decimal

from django.db import IntegrityError, transaction
from django.db.models import F, Sum
from django.test import TestCase, TransactionTestCase
from django.utils import timezone

from .models import Account, Entry


class Workload:
    def test_withdrawal(self):
        Account.objects.create(owner="ann", balance=Decimal("100.00"))
        with transaction.atomic():
            account = Account.objects.select_for_update().get(owner__iexact="Ann")
            account.balance = F("balance") - Decimal("12.34")
            account.save()
            entry = account.entry_set.create(kind="debit", amount=Decimal("12.34"))

        found = Entry.objects.select_related("account").get(id=entry.id)
        self.assertEqual((found.kind, found.account.balance), ("debit", Decimal("87.66")))
        self.assertEqual(found.created_at, entry.created_at)
        past = Entry.objects.filter(created_at__lte=timezone.now(), account__owner__regex="^a")
        self.assertEqual(past.aggregate(total=Sum("amount"))["total"], Decimal("12.34"))
        with self.assertRaises(IntegrityError), transaction.atomic():
            Account.objects.create(owner="ann", balance=0)
        account.delete()
        self.assertFalse(Entry.objects.exists())


class RolledBack(Workload, TestCase):
    pass


class Committed(Workload, TransactionTestCase):
    pass
