"""Tests in an outer transaction, whose session replaces one that commits after each request."""

import pytest
import sqlalchemy
from counters import (
    ACTIONS,
    Base,
    Counter,
    assert_not_flushed_by_scan,
    database_url,
    starlette_app,
)
from sqlalchemy import create_engine, select
from sqlalchemy.orm import Session
from starlette.testclient import TestClient

engine = create_engine(database_url())
IS_OLD = sqlalchemy.__version__.startswith("1.")


@pytest.fixture
def session():
    Base.metadata.create_all(engine)
    with engine.connect() as connection:
        connection.begin()
        options = {} if IS_OLD else {"join_transaction_mode": "create_savepoint"}
        yield Session(connection, **options)
    with engine.begin() as connection:
        assert connection.execute(select(Counter)).all() == []
        Base.metadata.drop_all(connection)


async def run(request, function):
    return function(request.app.state.session)


@pytest.mark.parametrize("action", ACTIONS)
def test_add(session, action):
    if action != "create":
        # The row is not even flushed.
        session.add(Counter(id=1, value=5))
    app = starlette_app(run)
    app.state.session = session
    with TestClient(app) as client:
        assert client.post(f"/counters/1/{action}", json=2).json() == 7
    assert_not_flushed_by_scan(session, action)
