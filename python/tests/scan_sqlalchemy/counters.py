"""The model and the Starlette application of the suites that test_scan_sqlalchemy.py scans.

In each suite, ``/counters/{key}/add`` loses an update and ``/counters/{key}/locked`` does not.
The actions in `UNFLUSHED` leave their changes in the session: ``assign`` loses an update, and
``create`` sends no statement at all.
"""

import enum
import os

from sqlalchemy import JSON, String, make_url
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Mount, Route

UNFLUSHED = ["assign", "create"]
ACTIONS = ["add", "locked", *UNFLUSHED]


class Base(DeclarativeBase):
    pass


class Unit(enum.Enum):
    PIECE = "piece"


class Counter(Base):
    __tablename__ = "counters"

    id: Mapped[int] = mapped_column(primary_key=True)
    value: Mapped[int] = mapped_column(default=0)
    unit: Mapped[Unit] = mapped_column(default=Unit.PIECE)
    is_active: Mapped[bool] = mapped_column(default=True)
    label: Mapped[str] = mapped_column(String(20), server_default="100%")
    tags: Mapped[list] = mapped_column(JSON, default=["it's"])


def database_url():
    return make_url(os.environ["TEST_DATABASE_URL"])


def increase(session, key, amount, action):
    if action == "create":
        session.add(Counter(value=7))
        return 7
    counter = session.get(Counter, key, with_for_update=action == "locked" or None)
    counter.value += amount
    if action not in UNFLUSHED:
        session.flush()  # The late write
    return counter.value


def assert_not_flushed_by_scan(session, action):
    assert bool(session.new or session.dirty) == (action in UNFLUSHED)


def starlette_app(run, **options):
    """`run` awaits a function of a session."""

    def route(action):
        async def endpoint(request):
            key, amount = request.path_params["key"], await request.json()
            return JSONResponse(await run(request, lambda db: increase(db, key, amount, action)))

        return Route(f"/{{key:int}}/{action}", endpoint, methods=["POST"])

    return Starlette(routes=[Mount("/counters", routes=list(map(route, ACTIONS)))], **options)
