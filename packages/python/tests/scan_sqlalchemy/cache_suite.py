"""Each test creates an application of its own, and so its own backends for Flask-Caching."""

import cached
import pytest


@pytest.fixture(autouse=True)
def table():
    cached.trials.create(cached.engine)
    yield
    cached.trials.drop(cached.engine)


def test_flag():
    app = cached.create_app("SimpleCache")
    with app.app_context():
        cached.cache.set("state", "open")
    assert app.test_client().post("/flagged").status_code == 201


@pytest.mark.parametrize(
    ("path", "backend"),
    [("/locked", "SimpleCache"), ("/also-locked", "NullCache"), ("/counted", "SimpleCache")],
)
def test_lock(path, backend):
    assert cached.create_app(backend).test_client().post(path).status_code == 201


def test_locked_job():
    cached.locked_job()


def test_flagged_job():
    cached.flagged_job()


def test_a_flag_before_a_check_in_the_database():
    cached.flagged_twice()
