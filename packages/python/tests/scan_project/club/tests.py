import os
import time
from datetime import timedelta

from django.test import TestCase, TransactionTestCase
from django.utils import timezone

from club.models import Card, Code, Member, Town


class Points(TestCase):
    def setUp(self):
        Member.objects.create()
        self.assertTrue(Town.objects.exists(), "the runner has not run")

    def test_earn(self):
        self.client.post("/earn")

    def test_retry(self):
        self.client.post("/retry")

    def test_visit(self):
        self.client.post("/visit")


class Cards(TestCase):
    def setUp(self):
        self.card = Card.objects.create()

    def test_single(self):
        self.client.post(f"/cards/{self.card.key}/single", {"lock": os.environ["CARD_LOCK"]})

    def test_double(self):
        self.client.post(f"/cards/{self.card.key}/double", {"lock": os.environ["CARD_LOCK"]})


class Replica(TransactionTestCase):
    databases = {"default", "replica"}

    def test_earn(self):
        Member.objects.create()
        self.client.post("/earn/replica")


class Codes(TestCase):
    def test_codes(self):
        lifetime = int(os.environ["LIFETIME"])
        expires = timezone.now() + timedelta(seconds=lifetime)
        Code.objects.create(expires=expires, expires_unix=int(expires.timestamp()) | 1)
        for route in ("redeem/application", "redeem/database", "redeem/unix", "renew"):
            self.assertEqual(self.client.post(f"/{route}", {"expires": expires}).status_code, 200)
        # The races begin after the test.
        time.sleep(lifetime + 1)


class Budget(TestCase):
    def earn(self):
        Member.objects.create()
        self.client.post("/earn/receipt")


for number in range(20):
    setattr(Budget, f"test_{number}", Budget.earn)
