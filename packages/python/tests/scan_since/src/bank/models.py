from django.db import models


class Computed:
    """A field that has no column and is not a `Field`, as packages for money define them."""

    column = remote_field = None
    concrete = is_relation = primary_key = unique = generated = False
    creation_counter = 10**6

    def contribute_to_class(self, model, name):
        self.model, self.name, self.attname = model, name, name
        model._meta.add_field(self, private=True)


class Account(models.Model):
    balance = models.IntegerField(default=100)
    visits = models.IntegerField(default=0)
    total = Computed()


class Member(models.Model):
    name = models.TextField(unique=True)
