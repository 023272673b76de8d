import glob
import os
import threading

from asgiref.sync import sync_to_async
from django.core import mail
from django.core.cache import cache
from django.db import transaction
from django.db.models import F
from django.http import HttpResponse
from django.urls import path, re_path

from shop.models import Item, Payout

IS_FIXED = "FIXED" in os.environ
TESTS = os.getpid()


def buy(request, key):
    """It is fixed only within the transaction of ATOMIC_REQUESTS."""
    item = (Item.objects.select_for_update() if IS_FIXED else Item.objects).get(pk=key)
    item.stock -= int(request.POST["count"])
    item.save()  # lost update
    return HttpResponse()


def pay(request, code):
    """Only the cache guards it, and the tests' cache keeps nothing."""
    cache.add("attempts", 0)
    if not cache.add(f"used'{code}", ["yes"]):
        cache.incr("attempts")
        return HttpResponse(status=409)
    if not Payout.objects.filter(code=code).exists():
        Payout.objects.create(code=code)
    return HttpResponse(status=201)


def close(request, key):
    items = Item.objects.filter(pk=key, stock__gt=0)
    if not items.exists() or (not items.update(stock=0) and IS_FIXED):
        return HttpResponse(status=409)
    transaction.on_commit(lambda: mail.send_mail("Sold out", "", None, ["owner@example.com"]))
    return HttpResponse()


@transaction.non_atomic_requests
async def restock(request, key):
    item = await sync_to_async(Item.objects.get)(pk=key)
    stock = (F("stock") if IS_FIXED else item.stock) + 1
    update = sync_to_async(Item.objects.filter(pk=key).update)
    await update(stock=stock)  # lost asynchronous update
    return HttpResponse()


def spend(request):
    user = request._force_auth_user
    user.stock -= 1
    user.save()
    return HttpResponse()


def join(request):
    if not Payout.objects.exists():
        Payout.objects.create(code=request.POST["password"])
    return HttpResponse()


def upload(request):
    with open(f"upload-{os.getpid()}", "xb") as file:
        file.write(request.FILES["file"].read())
    Payout.objects.create(code="upload")
    return HttpResponse()


def index(request):
    (old,) = glob.glob("index-*")
    os.rename(old, f"index-{int(old[6:]) + 1}")
    Payout.objects.create(code="index")
    return HttpResponse()


def hang(request):
    Payout.objects.create(code="hang")
    if os.getpid() != TESTS:
        threading.Event().wait()
    return HttpResponse()


def label(name):
    return name


def log(request, name):
    Payout.objects.create(code=label(name))
    return HttpResponse()


urlpatterns = [
    path("items/<int:key>/buy", buy),
    path("items/<int:key>/close", close),
    path("items/<int:key>/restock", restock),
    re_path(r"^pay/(?P<code>([a-z)]|\d)+)/?$", pay),
    path("spend", spend),
    path("upload", upload),
    path("index", index),
    path("join", join),
    path("hang", hang),
    path("threaded", log, {"name": "threaded"}),
    path("mocked", log, {"name": "mocked"}),
    path("failing", log, {"name": "failing"}),
]
