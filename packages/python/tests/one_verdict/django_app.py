"""Handlers on Django and its ORM, served by its development server."""

import os
import secrets
import uuid

import django
from django.conf import settings
from django.core.servers import basehttp
from django.core.wsgi import get_wsgi_application
from django.db import models
from django.http import HttpResponse, JsonResponse
from django.middleware.csrf import get_token
from django.urls import path
from django.utils import timezone
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": options.pop("dbname"),
    "OPTIONS": options,
}
settings.configure(
    ALLOWED_HOSTS=["*"], DATABASES={"default": database}, ROOT_URLCONF=__name__, SECRET_KEY="test"
)
django.setup()


class Counter(models.Model):
    value = models.IntegerField()

    class Meta:
        app_label = "site"
        db_table = "counter"


class Member(models.Model):
    email = models.TextField(unique=True)

    class Meta:
        app_label = "site"
        db_table = "member"


class Note(models.Model):
    public_id = models.UUIDField(default=uuid.uuid4)
    created = models.DateTimeField(default=timezone.now)
    edit_token = models.TextField()

    class Meta:
        app_label = "site"
        db_table = "note"


def increment(request):
    Counter.objects.filter(id=1).update(value=models.F("value") + 1)
    return HttpResponse(status=204)


def delete_counter(request):
    counter = Counter.objects.filter(id=1).first()
    if counter is None:
        return HttpResponse(status=404)
    counter.delete()
    return HttpResponse(status=204)


def sign_up(request):
    if Member.objects.filter(email="ann@example.com").exists():
        return JsonResponse({"error": "already registered"}, status=400)
    Member.objects.create(email="ann@example.com")
    return JsonResponse({"email": "ann@example.com"}, status=201)


NOTE_PAGE = """<!doctype html>
<h1>Note {note.id}</h1>
<time datetime="{created}">{note.created:%Y-%m-%d %H:%M:%S}</time>
<form method="post" action="/notes/{note.public_id}?token={note.edit_token}">
  <input type="hidden" name="csrfmiddlewaretoken" value="{csrf_token}">
</form>
"""


def html_note(request):
    note = Note.objects.create(edit_token=secrets.token_urlsafe(24))
    page = NOTE_PAGE.format(
        note=note, created=note.created.isoformat(), csrf_token=get_token(request)
    )
    return HttpResponse(page, status=201)


urlpatterns = [
    path("increment", increment),
    path("counter", delete_counter),
    path("sign-up", sign_up),
    path("html-note", html_note),
]

if __name__ == "__main__":
    # This is `runserver` without its check of migrations, whose statements would be explored too.
    basehttp.run("127.0.0.1", int(os.environ["PORT"]), get_wsgi_application(), threading=True)
