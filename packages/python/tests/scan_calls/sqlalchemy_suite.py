"""Ordinary tests that call `stock` directly."""

import asyncio
import itertools
import os

import pytest
import stock
from sqlalchemy import create_engine, make_url
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import close_all_sessions
from sqlalchemy.pool import NullPool

URL = make_url(os.environ["TEST_DATABASE_URL"])
# Tests that start from equal rows would race against each other too.
COUNTS = itertools.count(10)


@pytest.fixture(autouse=True)
def item():
    engine = create_engine(URL)
    stock.Base.metadata.create_all(engine)
    stock.sessions.configure(bind=engine)
    with stock.sessions.begin() as session:
        session.add(stock.Item(id=1, count=next(COUNTS)))
    yield
    close_all_sessions()
    stock.Base.metadata.drop_all(engine)


def test_command():
    assert stock.app.test_cli_runner().invoke(args=["restock"]).exit_code == 0


def test_session():
    with stock.sessions() as session:
        stock.take(session)


def test_lock():
    assert stock.take_locked() > 0


def test_method_that_does_not_flush():
    with stock.sessions.begin() as session:
        session.get(stock.Item, 1).add()


def test_method_whose_caller_locks_and_flushes():
    with stock.sessions.begin() as session:
        session.get(stock.Item, 1).remove()


@pytest.mark.parametrize("function", [stock.take_and_flush, stock.take_without_flush])
def test_global_session(function):
    function()
    stock.current.commit()
    stock.current.remove()


def test_a_method_with_a_lock_and_one_without():
    with stock.sessions() as session:
        item = session.get(stock.Item, 1)
        item.add_locked()
        session.commit()
        item.add_stale()


def async_sessions():
    engine = create_async_engine(URL.set("postgresql+asyncpg"), poolclass=NullPool)
    return async_sessionmaker(engine)


def test_asynchronous_session_and_object():
    async def run():
        async with async_sessions().begin() as session:
            await stock.halve(session, await session.get(stock.Item, 1))

    asyncio.run(run())


def test_coroutine():
    stock.async_sessions = async_sessions()
    asyncio.run(stock.take_async())


def test_coroutine_that_does_not_flush():
    async def run():
        async with async_sessions().begin() as session:
            await stock.double(await session.get(stock.Item, 1))

    asyncio.run(run())
