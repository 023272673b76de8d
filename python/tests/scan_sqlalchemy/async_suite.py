"""An asynchronous session that the test shares with the application, on the test's event loop."""

import asyncio

import httpx2
import pytest
from counters import Base, Counter, database_url, starlette_app
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine


@pytest.mark.parametrize("action", ["add", "locked"])
def test_add(action):
    asyncio.run(add(action))


async def add(action):
    engine = create_async_engine(database_url())
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)

    async def run(_request, function):
        value = await session.run_sync(function)
        await session.commit()
        return value

    client = httpx2.AsyncClient(transport=httpx2.ASGITransport(starlette_app(run)))
    async with AsyncSession(engine, expire_on_commit=False) as session:
        session.add(counter := Counter(value=5))
        await session.flush()
        response = await client.post(f"http://test/counters/{counter.id}/{action}", json=2)
        assert response.json() == 7
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.drop_all)
    await engine.dispose()
