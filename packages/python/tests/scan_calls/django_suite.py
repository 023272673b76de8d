"""Ordinary tests that call a Django application directly."""

from unittest import mock

import django
from django.conf import settings
from django.core.management import call_command
from django.test import RequestFactory, TestCase, utils

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "billing"],
    ROOT_URLCONF="billing.urls",
    SECRET_KEY="not secret",
    USE_TZ=True,
)
django.setup()
utils.setup_test_environment()
utils.setup_databases(verbosity=0, interactive=False)

from billing import urls  # noqa: E402
from billing.models import Account, Invoice  # noqa: E402
from django.contrib.auth.models import User  # noqa: E402


class Billing(TestCase):
    def test_add_invoice(self):
        urls.add_invoice(2)

    def test_bill_under_lock(self):
        urls.bill_under_lock(3)

    def test_claim(self):
        Invoice.objects.create(month=4)
        self.assertTrue(urls.claim())

    def test_command(self):
        call_command("bill")

    @mock.patch("billing.urls.post_letter")
    def test_send(self, post_letter):
        urls.send(Invoice.objects.create(month=5).pk)
        post_letter.assert_called_once()

    def test_create(self):
        Account.objects.create(name="ann")

    def test_method_with_an_unsaved_field(self):
        [account] = Account.objects.bulk_create([Account(id=1, name="bob", balance="0")])
        account.options["pending"] = 5
        with self.assertNumQueries(1):
            account.deposit()

    def test_method_that_needs_a_transaction(self):
        Account.objects.bulk_create([Account(id=2, balance=1)])[0].double()

    def test_view(self):
        request = RequestFactory().post("/", {"suffix": "a"})
        request.user = User.objects.create(username="ann")
        urls.Rename.as_view()(request)
