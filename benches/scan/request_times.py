"""A pytest plugin that writes the CPU time of each request to the file in REQUEST_TIMES.

If SERVER_PID names a PostgreSQL server, that takes the place of SQLite, and its time counts too.
"""

import asyncio
import contextlib
import functools
import itertools
import json
import os
import time
from importlib.util import find_spec
from pathlib import Path

_SERVER = os.environ.get("SERVER_PID")

_requests = []
_numbers = itertools.count()


def _server_seconds():
    """Returns the CPU time of each process of the server. See sched-stats in Linux's manual."""
    seconds = {}
    if _SERVER:
        for pid in Path(f"/proc/{_SERVER}/task/{_SERVER}/children").read_text().split():
            with contextlib.suppress(OSError):
                seconds[pid] = int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9
    return seconds


def _start():
    return _server_seconds(), time.process_time()


def _note(method, path, status, start):
    server, own = start
    seconds = time.process_time() - own
    seconds += sum(now - server.get(pid, 0) for pid, now in _server_seconds().items())
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    request = {"test": test, "method": method, "path": path, "status": status}
    _requests.append({**request, "seconds": seconds})


def _move_sqlalchemy():
    """Gives each SQLite database a schema on the server. This precedes the project's imports."""
    import psycopg2
    import sqlalchemy.ext.asyncio
    import sqlalchemy.future
    from sqlalchemy.dialects.postgresql.base import PGDialect

    original = sqlalchemy.create_engine
    # As in a scan.
    PGDialect.supports_native_enum = False

    def require_own_loop(connection, record, proxy):
        """Unlike aiosqlite, asyncpg cannot use a connection from the loop of another test."""
        if connection.driver_connection._loop is not asyncio.get_running_loop():
            record.dbapi_connection = proxy.dbapi_connection = None
            raise sqlalchemy.exc.DisconnectionError

    @functools.wraps(original)
    def create_engine(url, **options):
        url = sqlalchemy.engine.make_url(url)
        if url.get_backend_name() != "sqlite":
            return original(url, **options)
        is_in_memory = url.database in (None, "", ":memory:")
        schema = f"memory_{next(_numbers)}" if is_in_memory else f"file_{abs(hash(url.database))}"
        with contextlib.closing(psycopg2.connect("")) as connection, connection:
            connection.cursor().execute(f"CREATE SCHEMA IF NOT EXISTS {schema}")
        # The tests may not commit their tables, since SQLite's driver does.
        options["isolation_level"] = "AUTOCOMMIT"
        if url.get_driver_name() == "aiosqlite":
            options["connect_args"] = {"server_settings": {"search_path": schema}}
            engine = original("postgresql+asyncpg://", **options)
            sqlalchemy.event.listen(engine, "checkout", require_own_loop)
            return engine
        options["connect_args"] = {"options": f"-c search_path={schema}"}
        engine = original("postgresql+psycopg2://", **options)
        # Version 1.4 enables them again when it connects.
        sqlalchemy.event.listen(
            engine, "connect", lambda *_: setattr(engine.dialect, "supports_native_enum", False)
        )
        return engine

    for module in (sqlalchemy, sqlalchemy.engine, sqlalchemy.engine.create, sqlalchemy.future):
        module.create_engine = create_engine
    sqlalchemy.ext.asyncio.engine._create_engine = create_engine


if _SERVER and find_spec("sqlalchemy"):
    _move_sqlalchemy()


def _time_django():
    from django.core.handlers.base import BaseHandler

    original = BaseHandler.get_response

    def get_response(self, request):
        # A view may change the request.
        method = request.method
        path = request.path
        start = _start()
        response = original(self, request)
        _note(method, path, response.status_code, start)
        return response

    BaseHandler.get_response = get_response


def _time_flask():
    from flask import Flask

    original = Flask.wsgi_app

    def wsgi_app(self, environ, start_response):
        statuses = []

        def respond(status, *arguments):
            statuses.append(int(status.split()[0]))
            return start_response(status, *arguments)

        start = _start()
        body = original(self, environ, respond)
        _note(environ["REQUEST_METHOD"], environ["PATH_INFO"], statuses[0], start)
        return body

    Flask.wsgi_app = wsgi_app


def _time_starlette():
    from starlette.applications import Starlette

    original = Starlette.__call__

    async def call(self, scope, receive, send):
        # A mounted application already finds its parent in the scope.
        if scope["type"] != "http" or "app" in scope:
            return await original(self, scope, receive, send)
        statuses = []

        async def respond(message):
            if "status" in message:
                statuses.append(message["status"])
            await send(message)

        start = _start()
        await original(self, scope, receive, respond)
        _note(scope["method"], scope["path"], statuses[0], start)

    Starlette.__call__ = call


def pytest_sessionstart():
    if _SERVER and find_spec("django"):
        import django.db  # noqa: F401
        from rowlock import _django

        _django.redirect()
    frameworks = {"django": _time_django, "flask": _time_flask, "starlette": _time_starlette}
    for name, install in frameworks.items():
        if find_spec(name):
            install()


def pytest_sessionfinish():
    with open(os.environ["REQUEST_TIMES"], "w") as file:
        json.dump(_requests, file)
