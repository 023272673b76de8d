"""The base of the changes in ``test_scan_since.py``. Only `visit` and `reward` have a race."""

from django.db import transaction
from django.db.models import F
from django.http import HttpResponse
from django.urls import path

from bank.models import Account, Member


def middleware(get_response):
    def handle(request):
        return get_response(request)

    return handle


def withdraw(request):
    with transaction.atomic():
        account = Account.objects.select_for_update().get()
        Account.objects.update(balance=account.balance - 10)
    return HttpResponse()


def atomic(view):
    return transaction.atomic(view)


@atomic
def deposit(request):
    Account.objects.update(visits=F("visits"))
    Account.objects.update(balance=Account.objects.get().balance + 10)
    return HttpResponse()


def join(request):
    Member.objects.get_or_create(name="ada")
    return HttpResponse()


def visit(request):
    Account.objects.update(visits=Account.objects.get().visits + 1)
    return HttpResponse()


def reward(request):
    before = Account.objects.get().balance
    Account.objects.update(balance=F("balance") + 1)
    return HttpResponse(status=201 if before == 100 else 200)


urlpatterns = [path(view.__name__, view) for view in (withdraw, deposit, join, visit, reward)]
