from django.core.cache import cache
from django.db import transaction
from django.http import HttpResponse
from django.urls import path
from django.views.generic import UpdateView

from .models import Label, Link, Note, Poll, Tally, Vote


def is_free(model, text):
    return not model.objects.filter(slug__iexact=text).exists()  # validation


def add_note(request):
    if not is_free(Note, "new"):
        return HttpResponse(status=409)
    Note.objects.create(slug="new")  # new note
    return HttpResponse(status=201)


def add_link(request):
    if not is_free(Link, "new"):
        return HttpResponse(status=409)
    Link.objects.create(slug="new")  # new link
    return HttpResponse(status=201)


def add_label(request):
    if not is_free(Label, "new"):
        return HttpResponse(status=409)
    Label.objects.create(slug="new")  # new label
    return HttpResponse(status=201)


def edit(request):
    if note := Note.objects.filter(pk=1).first():  # lookup to edit
        note.slug = "edited"
        note.save()  # save
    return HttpResponse(status=204)


def delete(request):
    if note := Note.objects.filter(pk=1).first():  # lookup to delete
        note.delete()  # delete
    return HttpResponse(status=204)


class EditNote(UpdateView):
    model, fields, success_url = Note, ("slug",), "/"

    def post(self, request, pk):
        return super().post(request, pk=pk)  # override

    def form_valid(self, form):
        return super().form_valid(form)  # override


def finish(request):
    if not request.session.pop("link", None):  # session
        return HttpResponse(status=409)
    Link.objects.create(slug="draft")  # link from the session
    return HttpResponse(status=201)


def redeem(request):
    if not cache.get("code"):  # cache
        return HttpResponse(status=409)
    Link.objects.create(slug="gift")  # link from the cache
    cache.delete("code")  # cache
    return HttpResponse(status=201)


def append(request):
    cache.set("visits", cache.get("visits", 0) + 1)  # cache
    note = Note.objects.get(pk=1)  # lookup to append
    cache.set("slug", note.slug)  # cache
    Note.objects.filter(pk=1).update(slug=note.slug + "!")  # append
    return HttpResponse(status=204)


def like(request):
    if Tally.objects.filter(n=0).exists():  # lookup to like
        Tally.add_one()  # like
    return HttpResponse(status=204)


@transaction.atomic
def number(request):
    with transaction.atomic():
        tally = Tally.objects.create()
    tally.n = Tally.objects.filter(pk__lt=tally.pk).count()  # count
    tally.save()  # number
    return HttpResponse(status=201)


@transaction.atomic
def vote(request):
    if Vote.objects.filter(poll__slug="new").exists():  # lookup to vote
        return HttpResponse(status=409)
    poll, _ = Poll.objects.get_or_create(slug="new")  # poll
    Vote.objects.create(poll=poll)  # vote
    return HttpResponse(status=201)


VIEWS = add_note, add_link, add_label, edit, delete, finish, redeem, append, like, number, vote
urlpatterns = [path(view.__name__, view) for view in VIEWS]
urlpatterns.append(path("form/<pk>", EditNote.as_view()))
