from django.core.cache import cache
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from django.views import View

from billing.models import Invoice


def post_letter(key):
    raise NotImplementedError


def send(key):
    if not Invoice.objects.get(pk=key).is_sent:
        Invoice.objects.filter(pk=key).update(is_sent=True)
        post_letter(key)


def claim():
    """Returns whether to look for more, also after losing an invoice to another worker."""
    if not (invoice := Invoice.objects.filter(is_sent=False).first()):
        return False
    Invoice.objects.filter(pk=invoice.pk, is_sent=False).update(is_sent=True)
    return True


def bill_under_lock(month):
    if cache.add("lock", True):
        add_invoice(month)
        cache.delete("lock")


def add_invoice(month):
    if not Invoice.objects.filter(month=month).exists():
        Invoice.objects.create(month=month)


class Rename(View):
    @transaction.atomic
    def post(self, request):
        request.user.first_name += request.POST["suffix"]
        request.user.save()
        return HttpResponse()


urlpatterns = [path("rename", Rename.as_view())]
