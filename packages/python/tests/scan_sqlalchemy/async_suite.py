"""An asynchronous session that the test shares with the application, on the test's event loop."""

import asyncio

import pytest
from counters import (
    ACTIONS,
    UNFLUSHED,
    Base,
    Counter,
    assert_not_flushed_by_scan,
    database_url,
    starlette_app,
)
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

try:
    import httpx2 as httpx
except ImportError:
    import httpx


@pytest.mark.parametrize("action", ACTIONS)
def test_add(action):
    asyncio.run(add(action))


async def add(action):
    engine = create_async_engine(database_url())
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)

    async def run(_request, function):
        for override in app.dependency_overrides.values():
            session.add(override())
        value = await session.run_sync(function)
        if action not in UNFLUSHED:
            await session.commit()
        return value

    app = starlette_app(run)
    # As with FastAPI's current user, this handler gets the test's object instead of reading a row.
    app.dependency_overrides = {"counter": lambda: counter} if action == "assign" else {}
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app))
    async with AsyncSession(engine, expire_on_commit=False) as session:
        session.add(counter := Counter(value=5))
        # After a commit, the session has no connection on which to read the rows.
        await (session.commit() if action == "create" else session.flush())
        response = await client.post(f"http://test/counters/{counter.id}/{action}", json=2)
        assert response.json() == 7
        assert_not_flushed_by_scan(session, action)
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.drop_all)
    await engine.dispose()
