"""The model and the Starlette application of the suites that test_scan_sqlalchemy.py scans.

In each suite, ``/counters/{key}/add`` loses an update and ``/counters/{key}/locked`` does not.
The actions in `UNFLUSHED` leave their changes in the session: ``assign`` loses an update, and
``create`` sends no statement at all. The suites also run with ``requirements-oldest.txt``.
"""

import enum
import os

from sqlalchemy import JSON, Boolean, Column, Enum, Integer, String
from sqlalchemy.engine import make_url
from sqlalchemy.orm import declarative_base
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Mount, Route

UNFLUSHED = ["assign", "create"]
ACTIONS = ["add", "locked", *UNFLUSHED]

Base = declarative_base()


class Unit(enum.Enum):
    PIECE = "piece"


class Counter(Base):
    __tablename__ = "counters"

    id = Column(Integer, primary_key=True)
    value = Column(Integer, nullable=False, default=0)
    unit = Column(Enum(Unit), nullable=False, default=Unit.PIECE)
    is_active = Column(Boolean, nullable=False, default=True)
    label = Column(String(20), nullable=False, server_default="100%")
    tags = Column(JSON, nullable=False, default=["it's"])


def database_url():
    return make_url(os.environ["TEST_DATABASE_URL"])


def increase(session, key, amount, action):
    if action == "create":
        session.add(Counter(value=7))
        return 7
    counter = session.get(Counter, key, with_for_update=action == "locked" or None)
    counter.value += amount
    if action not in UNFLUSHED:
        session.flush()  # The act
    return counter.value


def assert_not_flushed_by_scan(session, action):
    assert bool(session.new or session.dirty) == (action in UNFLUSHED)


def starlette_app(run):
    """`run` awaits a function of a session."""

    def route(action):
        async def endpoint(request):
            key, amount = request.path_params["key"], await request.json()
            return JSONResponse(await run(request, lambda db: increase(db, key, amount, action)))

        return Route(f"/{{key:int}}/{action}", endpoint, methods=["POST"])

    return Starlette(routes=[Mount("/counters", routes=list(map(route, ACTIONS)))])
