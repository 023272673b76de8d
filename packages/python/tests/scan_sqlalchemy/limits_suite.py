"""Limits that no test comes near. With ``LOCKS=1``, each request holds a lock during its check."""

import os
import uuid

import pytest
import sqlalchemy as sa
from flask import Flask
from sqlalchemy.pool import StaticPool

metadata = sa.MetaData()
account = sa.Table(
    "account",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("failures", sa.SmallInteger, default=0),
    sa.Column("delay", sa.Integer, default=1),
    sa.Column("credits", sa.Integer, default=30),
    sa.Column("views", sa.SmallInteger, default=0),
)
purchase = sa.Table("purchase", metadata, sa.Column("id", sa.Uuid, primary_key=True))
line = sa.Table(
    "line",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("purchase", sa.ForeignKey("purchase.id")),
)
engine = sa.create_engine("sqlite://", poolclass=StaticPool)
app = Flask(__name__)


def read_account(db):
    query = sa.select(account)
    return db.execute(query.with_for_update() if os.environ["LOCKS"] == "1" else query).one()


@app.post("/buy")
def buy():
    with engine.begin() as db:
        read_account(db)
        if db.scalar(sa.select(sa.func.count()).select_from(line.join(purchase))) >= 12:
            return "", 403
        key = uuid.uuid4()
        db.execute(purchase.insert(), {"id": key})
        db.execute(line.insert(), [{"purchase": key}] * 2)
    return "", 201


@app.post("/guess")
def guess():
    """The delay does not grow linearly, so only real requests can make the state."""
    with engine.begin() as db:
        if read_account(db).failures >= 4:
            return "", 429
        changes = {"failures": account.c.failures + 1, "delay": account.c.delay * 2}
        db.execute(account.update().values(changes))
    return "", 401


@app.post("/spend")
def spend():
    """A state far beyond the limit passes this check."""
    with engine.begin() as db:
        if not read_account(db).credits:
            return "", 402
        db.execute(account.update().values(credits=account.c.credits - 1))
    return ""


@app.post("/view")
def view():
    """An overflow of the column is no limit of the application."""
    with engine.begin() as db:
        db.execute(account.update().values(views=account.c.views + 1))
    return ""


@pytest.mark.parametrize("path", ["/buy", "/guess", "/spend", "/view"])
def test_the_first_request(path):
    metadata.drop_all(engine)
    metadata.create_all(engine)
    with engine.begin() as db:
        db.execute(account.insert())
    assert app.test_client().post(path).status_code in (200, 201, 401)
