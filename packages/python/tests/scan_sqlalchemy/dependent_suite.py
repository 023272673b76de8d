"""Tests that build on the rows of an earlier test. Each request has its own session."""

import flask
from counters import Base, Counter, database_url, increase, starlette_app
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from sqlalchemy.pool import NullPool
from starlette.testclient import TestClient

engine = create_engine(database_url())
async_engine = create_async_engine(database_url().set("postgresql+asyncpg"), poolclass=NullPool)
app = flask.Flask(__name__)


@app.post("/locked")
def add():
    with Session(engine) as session, session.begin():
        return str(increase(session, 1, flask.request.json, "locked"))


async def run(_request, function):
    async with AsyncSession(async_engine) as session, session.begin():
        return await session.run_sync(function)


def teardown_module():
    Base.metadata.drop_all(engine)


def test_create():
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Counter(value=5))


def test_flask():
    assert app.test_client().post("/locked", json=2).data == b"7"


def test_starlette():
    assert TestClient(starlette_app(run)).post("/counters/1/locked", json=2).json() == 9
