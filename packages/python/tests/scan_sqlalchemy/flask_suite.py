"""Flask with a scoped session, in an application context that the test has pushed."""

import os

import pytest
from counters import (
    ACTIONS,
    UNFLUSHED,
    Base,
    Counter,
    assert_not_flushed_by_scan,
    database_url,
    increase,
)
from flask import Flask, request
from sqlalchemy import create_engine, event
from sqlalchemy.engine import Engine
from sqlalchemy.orm import scoped_session, sessionmaker
from sqlalchemy.pool import StaticPool

# Portable builds of Python lack it.
vars(os).pop("memfd_create", None)

# Flask-SQLAlchemy uses this pool for a database in memory.
engine = create_engine(database_url(), poolclass=StaticPool)
session = scoped_session(sessionmaker(engine, expire_on_commit=False))
app = Flask(__name__)
app.teardown_appcontext(lambda _: session.remove())
app.teardown_appcontext(lambda _: session.commit())

if engine.name == "sqlite":
    event.listen(Engine, "connect", lambda driver, _: driver.execute("PRAGMA foreign_keys = ON"))


def add(key, action):
    value = increase(session, key, request.json, action)
    if action not in UNFLUSHED:
        session.commit()
    return str(value)


for action in ACTIONS:
    app.post(f"/counters/<int:key>/{action}", defaults={"action": action}, endpoint=action)(add)


@pytest.mark.parametrize("action", ACTIONS)
def test_add(action):
    Base.metadata.create_all(engine)
    with app.app_context():
        session.add(counter := Counter(value=5))
        session.commit()
        assert app.test_client().post(f"/counters/{counter.id}/{action}", json=2).data == b"7"
        assert_not_flushed_by_scan(session, action)
    Base.metadata.drop_all(engine)
