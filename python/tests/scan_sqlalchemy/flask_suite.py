"""Flask with a scoped session, in an application context that the test has pushed."""

import pytest
from counters import Base, Counter, database_url, increase
from flask import Flask, request
from sqlalchemy import Engine, create_engine, event
from sqlalchemy.orm import scoped_session, sessionmaker

engine = create_engine(database_url())
session = scoped_session(sessionmaker(engine, expire_on_commit=False))
app = Flask(__name__)
app.teardown_appcontext(lambda _: session.remove())

if engine.name == "sqlite":
    event.listen(Engine, "connect", lambda driver, _: driver.execute("PRAGMA foreign_keys = ON"))


@app.post("/counters/<int:key>/add", defaults={"action": "add"})
@app.post("/counters/<int:key>/locked", defaults={"action": "locked"})
def add(key, action):
    value = increase(session, key, request.json, action)
    session.commit()
    return str(value)


@pytest.mark.parametrize("action", ["add", "locked"])
def test_add(action):
    Base.metadata.create_all(engine)
    with app.app_context():
        session.add(counter := Counter(value=5))
        session.commit()
        assert app.test_client().post(f"/counters/{counter.id}/{action}", json=2).text == "7"
    Base.metadata.drop_all(engine)
