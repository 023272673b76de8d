"""The application imports SQLAlchemy only when its first test is running."""

import lazy


def test_add():
    lazy.add(lazy.connect())
