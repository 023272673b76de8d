"""The tests of an application in which the obvious statement or frame is the wrong one to blame."""

import os

import django
from django.conf import settings
from django.core.cache import cache
from django.core.management import call_command
from django.test import TestCase

BACKEND = "django.core.cache.backends." + os.environ.get("CACHE", "locmem.LocMemCache")

settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    INSTALLED_APPS=["desk", "django.contrib.sessions"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF="desk.urls",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": "entries"}},
    USE_TZ=True,
)
django.setup()
call_command("migrate", run_syncdb=True, verbosity=0)
call_command("createcachetable")


class Desk(TestCase):
    def setUp(self):
        from desk.models import Note, Tally

        cache.clear()
        Note.objects.create(pk=1, slug="old")
        Tally.objects.create()

    def test_validation(self):
        for model in ("note", "link", "label"):
            assert self.client.post(f"/add_{model}").status_code == 201

    def test_edit(self):
        assert self.client.post("/edit").status_code == 204

    def test_form(self):
        assert self.client.post("/form/1", {"slug": "edited"}).status_code == 302

    def test_delete(self):
        assert self.client.post("/delete").status_code == 204

    def test_session(self):
        session = self.client.session
        session["link"] = "draft"
        session.save()
        assert self.client.post("/finish").status_code == 201

    def test_cache_as_a_guard(self):
        cache.set("code", "unused")
        assert self.client.post("/redeem").status_code == 201

    def test_cache_as_a_bystander(self):
        assert self.client.post("/append").status_code == 204

    def test_like(self):
        assert self.client.post("/like").status_code == 204

    def test_number(self):
        assert self.client.post("/number").status_code == 201

    def test_vote(self):
        assert self.client.post("/vote").status_code == 201
