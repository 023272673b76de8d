"""Ordinary tests, which ``test_scan_django.py`` scans. ``POSTGRES_HOST`` replaces SQLite."""

import contextlib
import glob
import io
import os
import threading
from unittest import mock

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from django.test import TestCase, TransactionTestCase, utils

DATABASE = {"ENGINE": "django.db.backends.sqlite3"}
if host := os.environ.get("POSTGRES_HOST"):
    DATABASE = {"ENGINE": "django.db.backends.postgresql", "HOST": host, "USER": "app", "NAME": "a"}
settings.configure(
    DATABASES={"default": DATABASE},
    CACHES={"default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["shop"],
    ROOT_URLCONF="shop.urls",
)
django.setup()

from shop import urls  # noqa: E402
from shop.models import Item, Payout  # noqa: E402

utils.setup_test_environment()
utils.setup_databases(verbosity=0, interactive=False)


class Hang(TestCase):
    def test_hang(self):
        self.client.post("/hang")


class Shop(TestCase):
    def setUp(self):
        self.item = f"/items/{Item.objects.create(stock=5).pk}"

    def test_buy(self):
        forbidden = ["os.fork", "socket.socket", "subprocess.Popen", "json.loads", "os.unlink"]
        with contextlib.ExitStack() as stack, self.assertNumQueries(2):
            for name in forbidden:
                stack.enter_context(mock.patch(name, side_effect=AssertionError))
            self.client.post(f"{self.item}/buy", {"count": 2})
        self.assertEqual(Item.objects.get().stock, 3)

    def test_pay(self):
        self.assertEqual(self.client.post("/pay/abc").status_code, 201)

    def test_close(self):
        self.assertEqual(self.client.post(f"{self.item}/close").status_code, 200)

    async def test_restock(self):
        await self.async_client.post(f"{self.item}/restock")
        self.assertEqual((await sync_to_async(Item.objects.get)()).stock, 6)

    @utils.override_settings(CURRENCY="EUR")
    def test_spend(self):
        # This is what `force_authenticate` of REST framework does.
        user = Item.objects.get()
        with mock.patch("django.http.HttpRequest._force_auth_user", user, create=True):
            self.client.post("/spend")

    def test_upload(self):
        self.client.post("/upload", {"file": io.BytesIO(b"content")})
        os.unlink(f"upload-{os.getpid()}")

    def test_upload_leaves_nothing(self):
        self.assertEqual(glob.glob("upload-*"), [])

    def test_mocked(self):
        def label(_):
            return Payout.objects.create(code="first").code

        with mock.patch.object(urls, "label", label):
            self.client.post("/mocked")


class Threads(TransactionTestCase):
    def test_threaded(self):
        def send():
            self.client.post("/threaded")
            # Django's own `close` does nothing for a database in memory.
            connection.connection.close()

        thread = threading.Thread(target=send)
        thread.start()
        thread.join()
        self.assertEqual(Payout.objects.count(), 1)


class Trouble(TestCase):
    def test_failing(self):
        self.assertEqual(self.client.post("/failing").status_code, 404)

    def test_index(self):
        self.client.post("/index")

    def test_index_is_intact(self):
        self.assertEqual(glob.glob("index-*"), ["index-1"])

    def test_join(self):
        self.client.post("/join", {"password": "hunter2"})

    def test_interrupt(self):
        self.client.post("/failing")
        raise KeyboardInterrupt
