"""A service and its tests. Each route has a race on a table of its own."""

import os
from pathlib import Path

import effects
import flask
import pytest
import sqlalchemy as sa

ROUTES = os.environ["ROUTES"].split()

app = flask.Flask(__name__)
engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool)
metadata = sa.MetaData()


def handle():
    effects.BY_ROUTE[flask.request.path]()
    table = metadata.tables[flask.request.path[1:]]
    with engine.begin() as connection:
        if connection.scalar(sa.select(table)):
            return "", 409
        connection.execute(table.insert().values(id="only"))
    return "", 201


@app.post("/once")
def charge_for_a_new_file():
    with engine.begin() as connection:
        if not os.path.exists("stored"):
            connection.execute(quota.insert())
            Path("stored").touch()
        connection.execute(visit.insert())
    return "", 201


quota = sa.Table("quota", metadata, sa.Column("id", sa.Integer, primary_key=True))
visit = sa.Table("visit", metadata, sa.Column("id", sa.Integer, primary_key=True))
for route in effects.BY_ROUTE:
    sa.Table(route[1:], metadata, sa.Column("id", sa.Text, primary_key=True))
    app.post(route)(handle)
metadata.create_all(engine)


def log(text):
    """Adds to the file ``routes``, which has a line with the routes of each run of the tests."""
    with open("routes", "a") as file:
        file.write(text)


@pytest.fixture(scope="module", autouse=True)
def open_files():
    effects.open_files()
    yield
    if "EXIT_BEFORE_TEARDOWN" in os.environ:
        os._exit(0)
    log("\n")
    effects.inherited["audit"].close()
    Path("results").write_text("The tests write their own files.")


@pytest.mark.parametrize("route", ROUTES)
def test_route(route):
    log(f"{route} ")
    assert app.test_client().post(route).status_code == 201
