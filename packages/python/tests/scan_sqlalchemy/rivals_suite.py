"""Races that need a second value. With ``LOCKS=1``, each request holds a lock during its check."""

import os

import pytest
import sqlalchemy as sa
from flask import Flask, request
from sqlalchemy.pool import StaticPool

metadata = sa.MetaData()
team = sa.Table(
    "team",
    metadata,
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("is_open", sa.Boolean, default=True),
    sa.Column("owner", sa.String(6)),
)
member = sa.Table(
    "member",
    metadata,
    sa.Column("email", sa.String(15), primary_key=True),
    sa.Column("password", sa.String(20)),
)
key = sa.Table("api_key", metadata, sa.Column("name", sa.String(6), primary_key=True))
sessions = sa.Table("sessions", metadata, sa.Column("data", sa.String(20), primary_key=True))
engine = sa.create_engine("sqlite://", poolclass=StaticPool)
app = Flask(__name__)


def read_team(db):
    query = sa.select(team)
    return db.execute(query.with_for_update() if os.environ["LOCKS"] == "1" else query).one()


def add_member(db, email, password):
    """Adds a member once, and requires that the database returns what it was given."""
    own = sa.select(member).where(sa.func.upper(member.c.email) == email.upper())
    if db.execute(own).first() is None:
        db.execute(member.insert(), {"email": email.lower(), "password": password})
    assert db.execute(own).one() == (email.lower(), password)


@app.post("/join")
def join():
    with engine.begin() as db:
        if not read_team(db).is_open:
            return "", 404
        db.execute(team.update().values(is_open=False))
        add_member(db, request.json["email"], request.json["password"])
    return "", 204


@app.post("/keys")
def add_key():
    """A copy is refused as a duplicate, and so never comes near the quota."""
    with engine.begin() as db:
        read_team(db)
        names = db.scalars(sa.select(key)).all()
        if request.json["name"] in names or len(names) >= 3:
            return "", 409
        db.execute(key.insert(), {"name": request.json["name"]})
    return "", 201


@app.post("/own")
def own():
    """The rows end as in a serial order, so only the statuses show the race."""
    with engine.begin() as db:
        if read_team(db).owner not in (None, request.json["name"]):
            return "", 409
        db.execute(team.update().values(owner=request.json["name"]))
    return "", 204


@app.post("/confirm")
def confirm():
    """Only the session refuses a rival, and another person would not share that."""
    with engine.begin() as db:
        if db.scalar(sa.select(sessions)) is None:
            return "", 404
        db.execute(sessions.delete())
        add_member(db, request.json["email"], None)
    return "", 204


@pytest.mark.parametrize("path", ["/join", "/keys", "/own", "/confirm"])
def test_the_first_request(path):
    metadata.drop_all(engine)
    metadata.create_all(engine)
    with engine.begin() as db:
        db.execute(team.insert())
        db.execute(sessions.insert(), {"data": "pending"})
    body = {"email": "Ann@example.com", "password": "Zq9-x81Lm04", "name": "laptop"}
    assert app.test_client().post(path, json=body).status_code in (201, 204)
