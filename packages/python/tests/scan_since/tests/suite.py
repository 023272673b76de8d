import os

import django
from django.test import TestCase, utils

os.environ["DJANGO_SETTINGS_MODULE"] = "bank.settings"
django.setup()
utils.setup_test_environment()
utils.setup_databases(verbosity=0, interactive=False)

from bank.models import Account  # noqa: E402


class Tests(TestCase):
    def post(self, path):
        Account.objects.create()
        assert self.client.post(path).status_code < 400

    def test_a_page(self):
        assert self.client.get("/").status_code == 404

    def test_withdraw(self):
        self.post("/withdraw")

    def test_deposit(self):
        self.post("/deposit")

    def test_join(self):
        self.post("/join")

    def test_visit(self):
        self.post("/visit")

    def test_reward(self):
        self.post("/reward")
