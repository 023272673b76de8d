import tempfile
import time
import warnings
import zlib
from datetime import timedelta

from django.core.cache import cache
from django.db.models import F
from django.db.models.functions import Now
from django.http import HttpResponse
from django.urls import path
from django.utils import timezone

from club.models import Card, Code, Member, Town
from club.runner import TOWNS


def earn(request, alias="default"):
    warnings.warn("this is shown only once", stacklevel=1)
    points = Member.objects.using(alias).get(notice=timedelta(days=30)).points
    Member.objects.update(points=points + 1)
    return HttpResponse()


def earn_with_receipt(request):
    """Because it writes a file, the next test starts only after its race."""
    with tempfile.TemporaryFile() as receipt:
        receipt.write(b"1 point")
    return earn(request)


def retry(request):
    """It reads the towns only if another request has come between its statements."""
    points = Member.objects.get().points
    if Member.objects.filter(points=points).update(points=points + 1):
        return HttpResponse()
    if Town.objects.filter(pk=TOWNS).exists():
        Member.objects.update(points=points + 1)
    else:
        Member.objects.update(points=F("points") + 1)
    return HttpResponse()


def visit(request):
    town = Town.objects.get(pk=TOWNS)
    town.visits += 1
    town.save()
    return HttpResponse()


def redeem(request, clock):
    is_valid = {
        "application": {"expires__gt": timezone.now()},
        "database": {"expires__gt": Now()},
        "unix": {"expires_unix__gt": time.time()},
    }
    if not (code := Code.objects.filter(**is_valid[clock]).first()):
        return HttpResponse(status=410)
    Code.objects.update(uses=code.uses + 1)
    return HttpResponse()


def renew(request):
    """The request names the time in the row, as a signed link or an ETag can."""
    if not (code := Code.objects.filter(expires=request.POST["expires"]).first()):
        return HttpResponse(status=412)
    Code.objects.update(uses=code.uses + 1)
    return HttpResponse()


def stamp(request, key, count):
    """Only requests whose `lock` gives the same name exclude each other."""
    name = request.POST["lock"].format(key=key, hash=zlib.crc32(key.bytes))
    if name and not cache.add(name, 1):
        return HttpResponse(status=409)
    card = Card.objects.get(key=key)
    card.stamps += count
    card.save()
    cache.delete(name)
    return HttpResponse()


urlpatterns = [
    path("cards/<uuid:key>/single", stamp, {"count": 1}),
    path("cards/<uuid:key>/double", stamp, {"count": 2}),
    path("earn", earn),
    path("earn/receipt", earn_with_receipt),
    path("earn/replica", earn, {"alias": "replica"}),
    path("retry", retry),
    path("visit", visit),
    path("renew", renew),
    path("redeem/application", redeem, {"clock": "application"}),
    path("redeem/database", redeem, {"clock": "database"}),
    path("redeem/unix", redeem, {"clock": "unix"}),
]
