"""An application that relies on its caches to start each trial only once."""

import cachelib
import sqlalchemy as sa
from flask import Flask
from flask_caching import Cache

engine = sa.create_engine("sqlite://")
trials = sa.Table(
    "trial",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("name", sa.Text),
)
cache, pages, plain = Cache(), Cache(), cachelib.SimpleCache()


def start(name):
    with engine.begin() as connection:
        if connection.execute(trials.select().where(trials.c.name == name)).first():
            return "used", 409
        connection.execute(trials.insert().values(name=name))
    return "started", 201


def locked():
    if not cache.add("lock", True):
        return "busy", 429
    try:
        # This must not release the lock, which is in another cache.
        pages.clear()
        return start("ada")
    finally:
        cache.delete("lock")


def counted():
    return start("bob") if cache.cache.inc("attempts") == 1 else ("busy", 429)


def flagged():
    if cache.get("state") != "open":
        return "busy", 429
    with engine.begin() as connection:
        connection.execute(trials.insert().values(name="eve"))
    cache.set("state", "closed")
    return "started", 201


def locked_job():
    if plain.add("lock", True):
        start("joe")
        plain.delete("lock")


def flagged_job():
    if not plain.has("flag"):
        plain.set("flag", True)
        with engine.begin() as connection:
            connection.execute(trials.insert().values(name="kim"))


def flagged_twice():
    if not plain.get("busy"):
        plain.set("busy", True)
        start("lee")
        plain.delete("busy")


def create_app(backend):
    app = Flask(__name__)
    app.config.update(CACHE_TYPE=backend, CACHE_NO_NULL_WARNING=True)
    cache.init_app(app)
    pages.init_app(app)
    for view in (locked, counted, flagged):
        app.post(f"/{view.__name__}")(view)
    app.post("/also-locked")(locked)
    return app
