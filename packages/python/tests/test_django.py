"""Checks Django code whose settings know nothing about Rowlock."""

import django
import pytest
from django.conf import settings
from django.db import connection, connections, models, transaction

settings.configure(
    DATABASES={
        "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
        "replica": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": "production",
            "HOST": "/absent",
            "OPTIONS": {"sslmode": "require", "service": "production"},
        },
    },
)
django.setup()

RUN_TWICE = ("a job runs twice", "SELECT id FROM jobs_job WHERE runs > 1")


class Job(models.Model):
    id = models.AutoField(primary_key=True)
    runs = models.IntegerField(default=0)

    class Meta:
        app_label = "jobs"


def migrate():
    with connection.schema_editor() as editor:
        editor.create_model(Job)
    Job.objects.bulk_create([Job(), Job(), Job()])


def run_next(jobs):
    with transaction.atomic(using=jobs.db):
        job = jobs.filter(runs=0).order_by("id").first()
        return job and jobs.filter(id=job.id).update(runs=models.F("runs") + 1)


def drain():
    while run_next(Job.objects.select_for_update(skip_locked=True)):
        pass


@pytest.mark.long
def test_three_workers_drain_three_jobs(rowlock):
    connection.ensure_connection()
    inherited = connection.connection
    rowlock.setup_command(migrate).process(drain, count=3).never(*RUN_TWICE)
    rowlock.at_end("a job is left", "SELECT id FROM jobs_job WHERE runs = 0")
    assert rowlock.assert_holds().program_runs <= 60
    assert connections["default"].connection is inherited
    assert inherited.execute("SELECT count(*) FROM sqlite_master").fetchone() == (0,)


@pytest.mark.parametrize("alias", ["default", "replica"])
def test_without_the_lock_a_job_runs_twice(rowlock, alias):
    rowlock.setup_command(migrate).process(lambda: run_next(Job.objects.using(alias)), count=2)
    rowlock.never(*RUN_TWICE).assert_violated(RUN_TWICE[0])
