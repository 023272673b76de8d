from django.db import models


class Named(models.Model):
    slug = models.TextField()

    class Meta:
        abstract = True

    def save(self, *args, **kwargs):
        self.slug = self.slug.lower()
        super().save(*args, **kwargs)


class Note(Named):
    pass


class Link(Named):
    pass


class Label(Named):
    pass


class Remark(models.Model):
    """Its foreign key makes Django delete a note in a transaction."""

    note = models.ForeignKey(Note, models.CASCADE)


class Poll(models.Model):
    slug = models.TextField(unique=True)


class Vote(models.Model):
    poll = models.OneToOneField(Poll, models.CASCADE)


class Tally(models.Model):
    n = models.IntegerField(default=0)

    @staticmethod
    def add_one():
        Tally.objects.update(n=models.F("n") + 1)  # increment
