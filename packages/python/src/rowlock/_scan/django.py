"""Records and replays the requests and the SQL of a Django application.

It hooks into Django's request handler, which every test client uses, and into its ORM.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import re
import sys
import traceback
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from importlib import import_module
from types import FrameType, SimpleNamespace
from typing import Any
from urllib.parse import quote, urlencode

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.apps import apps
from django.conf import UserSettingsHolder, settings
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.core.handlers.base import BaseHandler
from django.core.handlers.wsgi import WSGIRequest
from django.core.mail.backends import locmem
from django.core.signals import got_request_exception
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.utils import CursorWrapper
from django.db.models import Model
from django.db.models.sql.compiler import SQLCompiler
from django.db.utils import load_backend
from django.http import Http404
from django.http.response import HttpResponseBase
from django.template import engines, loader
from django.test.signals import template_rendered
from django.urls import get_resolver
from django.utils.module_loading import import_string

from rowlock import _django
from rowlock._drivers import vendor_of
from rowlock._scan import cache, calls, django_cache, locks
from rowlock._scan.answers import MissingRow
from rowlock._scan.calls import Call
from rowlock._scan.contents import copy_wsgi
from rowlock._scan.django_arguments import Arguments
from rowlock._scan.guard import guard, text_of
from rowlock._scan.paused import BODY_BYTES_MAX, report
from rowlock._scan.recorder import (
    Database,
    Request,
    Response,
    Schema,
    Skip,
    clock,
    databases,
    fetch,
    observe_locks,
    record,
    session,
)
from rowlock._scan.support import USE_OTHER_DATABASE

_VENDORS = {"postgresql": "postgres", "mysql": "mysql", "sqlite": "sqlite"}
_DRIVERS = {
    "postgresql": "'psycopg[binary]'" if django.VERSION >= (4, 2) else "psycopg2-binary",
    "mysql": "mysqlclient",
}

# The server versions that Django is told to assume when it generates a schema without connecting.
_POSTGRES_VERSION = 150000
_MYSQL_VERSIONS = {"mysql": "8.4.0", "mariadb": "10.11.0-MariaDB"}

# Tests often switch to this backend with `override_settings`.
_MEMORY_CACHE = "django.core.cache.backends.locmem.LocMemCache"

_ATOMIC = "Django ran each request in one transaction, because of {}."
_NOT_ATOMIC = (
    "Django ran without ATOMIC_REQUESTS, as in the test settings. If production has it, add "
    "--rowlock-atomic-requests, which affects direct calls too; otherwise, do nothing."
)

_get_response = BaseHandler.get_response
_get_response_async = BaseHandler.get_response_async
_execute = CursorWrapper._execute_with_wrappers
_EXECUTE_SQL = inspect.unwrap(SQLCompiler.execute_sql).__code__


def install() -> None:
    BaseHandler.get_response = _handle
    BaseHandler.get_response_async = _handle_async
    CursorWrapper._execute_with_wrappers = _record_and_execute
    template_rendered.connect(_note_template)
    databases.append(_orm)
    configured = settings.CACHES.values() if settings.configured else ()
    for backend in {_MEMORY_CACHE, *(each["BACKEND"] for each in configured)}:
        with contextlib.suppress(ImportError):
            observe_locks(import_string(backend))
    # The races may need another driver than the tests, for example if the tests use SQLite. It is
    # imported now, while no test has mocks in place. `_backend` reports a missing driver later.
    for vendor in _DRIVERS:
        with contextlib.suppress(Exception):
            import_module(f"django.db.backends.{vendor}.base")


@functools.wraps(_get_response)
def _handle(handler: Any, request: Any) -> Any:
    __tracebackhide__ = True
    with Request() as recorded:
        with recorded.guard():
            recorded.identify(request.method, request.path)
        recorded.pause(
            lambda: _replay(_get_response, handler, request), lambda: _duplicate(handler, request)
        )
        try:
            response = _get_response(handler, request)
            with recorded.guard():
                recorded.status = response.status_code
                recorded.read_result(_orm)
            return response
        finally:
            _describe(recorded, request)


@functools.wraps(_get_response_async)
async def _handle_async(handler: Any, request: Any) -> Any:
    __tracebackhide__ = True

    def replay() -> Response:
        return _replay(async_to_sync(_get_response_async), handler, request)

    with Request(on_any_thread=True) as recorded:
        with recorded.guard():
            recorded.identify(request.method, request.path)
            if recorded.is_wanted:
                # The rows have to be read on the test's database connection, which belongs to the
                # thread that runs synchronous code.
                await sync_to_async(recorded.pause)(replay)
        try:
            response = await _get_response_async(handler, request)
            with recorded.guard():
                recorded.status = response.status_code
                if recorded.is_wanted:
                    await sync_to_async(recorded.read_result)(_orm)
            return response
        finally:
            _describe(recorded, request)


def _duplicate(handler: Any, request: Any) -> Callable[[], Response] | None:
    """Returns a function that replays a copy of a request; see `Request.pause`."""
    attributes = dict(vars(request))
    # REST framework passes the test's own model objects, which the request may change.
    is_forced = any(attributes.get(f"_force_auth_{each}") is not None for each in ("user", "token"))
    if is_forced or type(request) is not WSGIRequest or not (environ := copy_wsgi(request.environ)):
        return None

    def replay() -> Response:
        fresh = WSGIRequest(environ)
        # The test client adds attributes, such as the one that turns off the check for CSRF.
        vars(fresh).update(attributes | vars(fresh))
        return _replay(_get_response, handler, fresh)

    return replay


def _replay(get_response: Callable[[Any, Any], Any], handler: Any, request: Any) -> Response:
    if not _reload_user(getattr(request, "_force_auth_user", None)):
        return Response(401)
    return _read(get_response(handler, request))


def _replay_call(call: Call, arguments: Arguments) -> Response:
    is_view = call.hints.get("is_view")

    def load_user() -> bool:
        # No middleware runs when a test calls a view directly, so the test has set attributes such
        # as `request.user` itself. Each model object among them is reloaded.
        return not call.request or all(map(_reload_user, list(vars(call.request).values())))

    def invoke() -> Any:
        unchanged = call.hints["unchanged_fields"]
        is_atomic = call.hints["is_atomic"] and not call.is_async
        with transaction.atomic() if is_atomic else contextlib.nullcontext():
            call.load_arguments(lambda: (is_view or load_user()) and arguments.load(unchanged))
            return async_to_sync(call.invoke)() if call.is_async else call.invoke()

    if not is_view:
        return call.answer(invoke)
    if not load_user():
        return Response(401)
    try:
        response = invoke()
    except (Http404, MissingRow):
        return Response(404)
    except PermissionDenied:
        return Response(403)
    if getattr(response, "is_rendered", True):
        return _read(response)
    try:
        return _read(response.render())
    except Exception:
        # The test may never have rendered this response, and its template may need something that
        # only a middleware provides.
        return Response(response.status_code)


def _is_non_atomic(view: Any) -> bool:
    """Returns whether a function or a class has the decorator ``non_atomic_requests``."""
    # `view` is the undecorated function. The decorated one has the same name in its module.
    decorated = vars(sys.modules[view.__module__]).get(view.__name__, view)
    owners = (view, decorated, getattr(view, "dispatch", None))
    return any(DEFAULT_DB_ALIAS in getattr(each, "_non_atomic_requests", ()) for each in owners)


def _read(response: Any) -> Response:
    body = _read_stream(response) if response.streaming else response.content
    response.close()
    coding = response.get("Content-Encoding")
    return Response(response.status_code, response.get("Location"), body, coding)


def _read_stream(response: Any) -> bytes:
    """Reads the body of a streaming response, as a web server would.

    This runs in a fork that replays the request, so it does not consume the test's own response.
    """
    # A stream of server-sent events ends only when its client disconnects.
    if response.get("Content-Type", "").startswith("text/event-stream"):
        return b""
    body = bytearray()
    try:
        for chunk in response:
            body += chunk
            if len(body) > BODY_BYTES_MAX:
                break
    except Exception:
        # A web server would already have sent the status, so the error only truncates the body.
        traceback.print_exc()
    return bytes(body)


def _reload_user(user: Any) -> bool:
    """Reloads a user, or another model object, that the test has attached to a request.

    Returns false if the row has been deleted or the user has been deactivated, so that
    authentication would now fail. Any value other than a saved model object is ignored.

    Production reads the user in each request. With the test's stale object, even requests that run
    one after another would overwrite each other's changes to the user. A race with that outcome
    would then look correct.
    """
    if not issubclass(type(user), Model) or user._state.adding:
        return True
    was_active = getattr(user, "is_active", True)
    # Tests often set these flags without saving the user, so they are set again after the reload.
    rights = {name: True for name in ("is_staff", "is_superuser") if vars(user).get(name)}
    try:
        user.refresh_from_db()
    except user.DoesNotExist:
        return False
    vars(user).update(rights)
    return bool(getattr(user, "is_active", True) or not was_active)


def _describe(recorded: Request, request: Any) -> None:
    with recorded.guard():
        recorded.hints["path"] = request.path_info
        if route := getattr(request.resolver_match, "route", None):
            recorded.route = _readable(route)
        _add_contents(recorded, request)
        _add_settings(recorded)


def _add_settings(recorded: Request) -> None:
    """Adds Django's settings, and the ``choices`` of all model fields, to a recorded request."""
    # The settings are read with `vars`, because reading a deprecated one as an attribute warns.
    # Each `override_settings` adds a layer, whose `default_settings` is the layer below it.
    layer = settings._wrapped
    while layer is not None:
        recorded.contents.add_settings(vars(layer).items())
        layer = vars(layer).get("default_settings")
    recorded.contents.choices.update(*map(_choices, apps.get_models()))


@functools.cache
def _choices(model: Any) -> list[str]:
    # A field without a column need not be a `Field`, and may lack the attribute `choices`.
    fields = model._meta.concrete_fields
    # Choices that are not a list come from a function, which could run a query.
    listed = [each for each in fields if isinstance(each.choices, (list, tuple))]
    values = (value for each in listed for value, _ in each.flatchoices)
    return [str.__str__(value) for value in values if isinstance(value, str)]


def _add_contents(recorded: Request, request: Any) -> None:
    recorded.contents.add_wsgi(request.META)
    # The scan distinguishes users by the headers of their requests. REST framework's
    # `force_authenticate` sends no header, so one is made up from the user's primary key.
    if user := getattr(request, "_force_auth_user", None):
        recorded.contents.headers.append(("forced-user", text_of(getattr(user, "pk", ""))))
    recorded.contents.parameters.update(getattr(request.resolver_match, "kwargs", {}))
    # An asynchronous request has its body only if the application has read it.
    recorded.contents.bodies.append(getattr(request, "_body", b""))
    if hasattr(request, "_post"):
        recorded.contents.bodies.append(urlencode(request._post, errors="replace"))


def _readable(route: str) -> str:
    """Turns a mixture of ``path`` and ``re_path`` patterns into ``/orders/{id}/refund``."""
    text, depth = "", 0
    token = r"\\.|\[(?:\\.|[^\]])*\]|\((?:\?P<\w+>)?|<[^<>]*>|."
    for each in re.findall(token, route, re.DOTALL):
        if each[0] == "(":
            text += "" if depth else "{" + each[4:-1] + "}"
            depth += 1
        elif depth:
            depth -= each == ")"
        elif each[0] == "<":
            text += "{" + each[1:-1].rpartition(":")[2] + "}"
        elif each not in ("^", "$", "?", r"\A", r"\Z"):
            text += each.removeprefix("\\")
    return "/" + text


def _note_template(template: Any = None, **_: object) -> None:
    with guard:
        for request in list(session.running):
            if isinstance(name := getattr(template, "name", None), str):
                request.hints.setdefault("templates", {})[name] = None


@functools.wraps(_execute)
def _record_and_execute(cursor: Any, sql: Any, *args: Any, **kwargs: Any) -> Any:
    __tracebackhide__ = True
    if session.running:
        with guard:
            _record_statement(cursor, sql)
    elif session.test:
        with guard:
            text = _text(cursor, sql, sys._getframe(1))
            calls.note_other_statement(text, sys._getframe(), lambda: _transaction(cursor.db))
    return _execute(cursor, sql, *args, **kwargs)


def _record_statement(cursor: Any, sql: Any) -> None:
    if django_cache.is_sending():
        return
    text = _text(cursor, sql, sys._getframe(2))
    if request := record(text, lambda: _transaction(cursor.db)):
        with request.guard():
            if not _is_default_database(cursor.db):
                raise Skip(
                    f"the application uses a second database, `{cursor.db.alias}`",
                    'if that database is a replica, add `"TEST": {"MIRROR": "default"}` to its '
                    "entry in DATABASES",
                )
            if (
                isinstance(request, Call)
                and not request.is_job
                and not request.hints.get("is_atomic")
                and _needs_outer_transaction(cursor.db, text)
            ):
                request.hints["is_atomic"] = True
                request.lacks_transaction = not request.is_async
            if _orm.is_deferred(request) and request.needs_state(text):
                request.read_state(_orm)
                if isinstance(request, Call) and request.fork:
                    _orm.compare_arguments(request)


def _text(cursor: Any, sql: Any, sender: FrameType) -> str:
    """Returns the text of a statement, with ``FOR UPDATE`` added if Django has omitted it.

    Django ignores ``select_for_update`` on SQLite, but the races run on a server, where it locks.
    """
    text = sql if isinstance(sql, str) else text_of(sql, repr)
    frame = sender if cursor.db.vendor == "sqlite" else None
    while frame and frame.f_code.co_name == "execute":
        frame = frame.f_back
    query = frame and frame.f_code is _EXECUTE_SQL and frame.f_locals["self"].query
    return text + " FOR UPDATE" if query and query.select_for_update else text


def _atomic_blocks(connection: Any) -> list[Any]:
    """Returns the open ``atomic`` blocks, except those that ``TestCase`` wraps around a test.

    Before Django 4.1, the blocks cannot be told apart, and the list is empty.
    """
    blocks = getattr(connection, "atomic_blocks", ())
    return [each for each in blocks if not getattr(each, "_from_testcase", True)]


def _needs_outer_transaction(connection: Any, sql: str) -> bool:
    """Returns whether a statement takes a transaction's lock outside any ``atomic`` block.

    The blocks of ``TestCase`` do not count. For example, a function with a bare
    ``select_for_update`` works in such a test, but in production its caller has to open a
    transaction.
    """
    is_outside = hasattr(connection, "atomic_blocks") and not _atomic_blocks(connection)
    return is_outside and locks.is_for_transaction(sql)


def _transaction(connection: Any) -> locks.IsHeld:
    """Returns a function that reports, when called later, if the current transaction is open."""
    blocks = _atomic_blocks(connection)
    return (lambda: blocks[0] in connection.atomic_blocks) if blocks else locks.until_the_end


def _is_default_database(connection: Any) -> bool:
    """Returns whether a connection is the default one, or that of a replica which mirrors it."""
    own, default = connection.settings_dict, connections.settings[DEFAULT_DB_ALIAS]
    if DEFAULT_DB_ALIAS in (connection.alias, own["TEST"].get("MIRROR")):
        return True
    # Django makes one test database for all aliases that have the same address.
    is_same = all(own[key] == default[key] for key in ("ENGINE", "HOST", "PORT", "NAME"))
    return is_same and own["NAME"] != ":memory:"


class _Orm(Database):
    def __init__(self) -> None:
        # The latest request whose rows are read while it runs, and the caches' entries before it.
        self._cached: tuple[Request | None, list[cache.Entry]] = None, []
        self._arguments = Arguments(())

    def vendor(self) -> str | None:
        if not settings.configured:
            return None
        try:
            connection = connections[DEFAULT_DB_ALIAS]
            connection.ensure_connection()
        except Exception:
            # There is no database, or the test may not use it.
            return None
        if connection.vendor not in _VENDORS:
            raise Skip(f"a scan does not support {connection.display_name}", USE_OTHER_DATABASE)
        return _VENDORS[connection.vendor]

    def defers(self, request: Request) -> bool:
        if self.vendor() is None:
            return False
        self._copy_caches(request)
        return True

    def _copy_caches(self, request: Request) -> None:
        # The database rows are read just before the first write. That would be too late for the
        # caches, since the request may take a lock with `cache.add` before it writes.
        self._cached = request, django_cache.entries(self.query)

    def is_deferred(self, request: Request) -> bool:
        return request is self._cached[0]

    def watch(self, call: Call) -> None:
        if not settings.configured or not call.is_wanted:
            return
        self._arguments = Arguments(call.objects())
        self._copy_caches(call)
        connection = connections[DEFAULT_DB_ALIAS]
        has_atomic_requests = session.has_atomic_requests or connection.settings_dict.get(
            "ATOMIC_REQUESTS"
        )
        if call.is_job:
            call.hints["is_atomic"] = False
        elif call.request:
            call.hints["is_atomic"] = bool(has_atomic_requests and not _is_non_atomic(call.target))
        else:
            # Production may always call this function within a transaction. Replaying it without
            # one could report races that cannot happen.
            call.hints["is_atomic"] = bool(has_atomic_requests or _atomic_blocks(connection))

    def compare_arguments(self, call: Request) -> None:
        """Notes which fields of the model objects among a call's arguments a replay has to reload.

        Those are the fields that are equal to their rows. It has to run before the call's first
        write.
        """
        unchanged = call.hints["unchanged_fields"] = self._arguments.unchanged_fields(self.query)
        call.hints["loads_arguments"] = any(unchanged)

    def end_call(self, call: Call, value: Any) -> None:
        if not settings.configured or (call.state is not None and call.database is not self):
            return
        _add_settings(call)
        if request := call.request:
            _add_contents(call, request)
            if issubclass(type(value), HttpResponseBase) and request.method:
                call.method, call.status = request.method, value.status_code
                call.hints["is_view"] = True
            else:
                call.hints["loads_arguments"] = True
        call.read_result(self)

    def replay_call(self, call: Call) -> Response:
        return _replay_call(call, self._arguments)

    def query(self, sql: str, *parameters: object) -> Iterable[Sequence[object]]:
        connection = connections[DEFAULT_DB_ALIAS]
        raw, vendor = connection.connection, _VENDORS[connection.vendor]
        is_idle = vendor == "postgres" and not raw.info.transaction_status
        if parameters:
            # Only Django's cursor knows its placeholders and its time zone.
            raw = SimpleNamespace(cursor=connection.create_cursor, rollback=raw.rollback)
        return fetch(raw, vendor, sql, *parameters, is_idle=is_idle)

    def overrides(self) -> object:
        holder, found = settings._wrapped, []
        while isinstance(holder, UserSettingsHolder):
            found += [item for item in vars(holder).items() if item[0].isupper()]
            holder = holder.default_settings
        return [(name, text_of(value, ascii)) for name, value in found]

    def caches(self) -> object:
        return text_of(settings.CACHES, ascii)

    def servers(self) -> Iterable[tuple[str | None, object, object]]:
        for each in connections.all():
            # Ask the open connection, since a service file or `OPTIONS` may override the address.
            if each.vendor == "postgresql" and each.connection and not each.connection.closed:
                yield "postgres", each.connection.info.host, each.connection.info.port
                continue
            keys = {**each.settings_dict, **each.settings_dict["OPTIONS"]}
            host, port = (keys.get(key) or keys.get(key.upper()) for key in ("host", "port"))
            yield _VENDORS.get(each.vendor), host, port

    def url(self) -> str:
        connection = connections[DEFAULT_DB_ALIAS]
        info = connection.connection.info
        options = {k: v for k, v in connection.settings_dict["OPTIONS"].items() if k[:3] == "ssl"}
        user, password, host, name = (
            quote(each or "", safe="")
            for each in (info.user, info.password, info.host, info.dbname)
        )
        host = f"[{info.host}]" if ":" in info.host else host
        login = f"{user}:{password}" if password else user
        url = f"postgresql://{login}@{host}:{info.port}/{name}"
        return f"{url}?{urlencode(options, quote_via=quote)}" if options else url

    def schema(self, target: str) -> Schema:
        connection = connections[DEFAULT_DB_ALIAS]
        with contextlib.closing(connection.create_cursor()) as cursor:
            tables = set(connection.introspection.table_names(cursor))
        models = [each for each in apps.get_models() if not each._meta.proxy]
        editor = _offline_editor(target)
        conversions = []
        with editor:
            for model in sorted(models, key=lambda each: not each._meta.managed):
                if model._meta.db_table in tables:
                    tables.remove(model._meta.db_table)
                    editor.create_model(model)
        script = "\n".join(editor.collected_sql)
        if (connection.vendor, target) == ("sqlite", "postgres"):
            # Copy the unique indexes that a migration has created but no model declares. Without
            # them, the scan would report duplicates that the real schema prevents. Names that end
            # in `_uniq` are generated by Django from a model, and are truncated differently for
            # each database, so they cannot be looked up in the script.
            rows = self.query("SELECT name, tbl_name, sql FROM sqlite_master WHERE type = 'index'")
            for name, table, sql in (map(str, row) for row in rows):
                is_known = f'"{name}"' in script or name.endswith("_uniq") or table in tables
                if sql.startswith("CREATE UNIQUE") and not is_known:
                    script += f"\n{sql};"
            # On SQLite, Django stores a duration as a number of microseconds, which PostgreSQL
            # would read as seconds.
            conversions = [
                (model._meta.db_table, field.column, f"\"{field.column}\" || ' microseconds'")
                for model in models
                for field in model._meta.local_concrete_fields
                if field.get_internal_type() == "DurationField"
            ]
        return Schema(script, conversions)

    def additions(self, target: str, request: Request) -> dict[str, str]:
        _backend(target)
        if connections.settings[DEFAULT_DB_ALIAS]["ATOMIC_REQUESTS"]:
            session.notes.add(_ATOMIC.format("ATOMIC_REQUESTS in the test settings"))
        elif session.has_atomic_requests:
            session.notes.add(_ATOMIC.format("--rowlock-atomic-requests"))
        else:
            session.notes.add(_NOT_ATOMIC)
        cached = self._cached[1] if self.is_deferred(request) else django_cache.entries(self.query)
        return cache.additions(target, cached, clock())

    def prepare(self, target: str, request: Request) -> Callable[[], None]:
        # Remove the recording hook, so that this module does not appear in the call stacks of a
        # race.
        CursorWrapper._execute_with_wrappers = _execute
        _django.preload(target)
        _load(target, request.hints)
        for each in _django.all_settings(connections):
            # A pool would open connections that the request does not need.
            each["OPTIONS"] = {k: v for k, v in each["OPTIONS"].items() if k != "pool"}
        if session.has_atomic_requests:
            connections.settings[DEFAULT_DB_ALIAS]["ATOMIC_REQUESTS"] = True
        # An exception becomes a 500, as in production. Django must not mail it to the admins, since
        # that mail would be counted as a side effect of the request.
        settings.DEBUG_PROPAGATE_EXCEPTIONS, settings.ADMINS = False, []
        got_request_exception.connect(_print_exception)
        _report_effects()
        django_cache.install(target)
        # Nothing is left to do before each replay. Every forked child already calls
        # `_django.redirect`, which gives it new connections without the test's `atomic` blocks.
        return lambda: None


_orm = _Orm()


def _backend(target: str) -> Any:
    """Returns Django's backend module for `target`, the database on which the races run."""
    connection, vendor = connections[DEFAULT_DB_ALIAS], vendor_of(target)
    own = connection.settings_dict["ENGINE"]
    try:
        return load_backend(own if connection.vendor == vendor else f"django.db.backends.{vendor}")
    except ImproperlyConfigured:
        reason = f"the races run on {target}, for which Django has no driver"
        raise Skip(reason, f"run `pip install {_DRIVERS[vendor]}`") from None


def _unconnected(target: str) -> Any:
    defaults = {**connections.settings[DEFAULT_DB_ALIAS], "NAME": "rowlock", "OPTIONS": {}}
    return _backend(target).DatabaseWrapper(defaults, "rowlock")


def _offline_editor(target: str) -> Any:
    """Returns a schema editor that collects its statements, and never connects."""

    def refuse() -> None:
        raise Skip("Django needs a connection to the server to generate their definitions")

    connection = _unconnected(target)
    connection.ensure_connection = connection.connect = refuse
    connection.features.supports_comments = connection.features.supports_comments_inline = False
    connection.pg_version = _POSTGRES_VERSION
    connection.mysql_server_data = {
        "version": _MYSQL_VERSIONS.get(target),
        "sql_mode": "",
        "default_storage_engine": "InnoDB",
        "sql_auto_is_null": False,
        "lower_case_table_names": False,
        "has_zoneinfo_database": True,
    }
    connection.introspection.get_storage_engine = lambda *_: "InnoDB"
    editor = connection.schema_editor(collect_sql=True, atomic=False)
    if target != "postgres":
        editor.quote_value = _mysql_literal
        # MySQL's editor asks the server for the storage engine here.
        connection.cursor = contextlib.nullcontext
    connection.ops.compose_sql = lambda sql, values: (
        sql % tuple(map(editor.quote_value, values)) if values else sql.replace("%%", "%")
    )
    return editor


def _mysql_literal(value: object) -> str:
    if value is None or isinstance(value, (int, float, Decimal)):
        return "NULL" if value is None else str(value)
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return "'" + str(value).replace("\\", "\\\\").replace("'", "''") + "'"


def _load(target: str, hints: dict[str, Any]) -> None:
    """Loads the driver, the URL patterns and the templates that a request needs.

    Django loads these on first use. Doing it once here saves each forked replay from repeating it.
    """
    from django.forms.renderers import get_default_renderer

    with contextlib.suppress(Exception):
        _unconnected(target).get_connection_params()
    with contextlib.suppress(Exception):
        engines.all()
    with contextlib.suppress(Exception):
        get_resolver().resolve(hints["path"])
        get_resolver().reverse_dict  # noqa: B018
    for name in hints.get("templates", ()):
        # Widgets have a template engine of their own.
        for templates in (loader, get_default_renderer()):
            with contextlib.suppress(Exception):
                templates.get_template(name)


def _print_exception(**_: object) -> None:
    traceback.print_exc()


def _report_effects() -> None:
    send_messages = locmem.EmailBackend.send_messages

    def send_and_report(backend: Any, messages: Any) -> Any:
        count = send_messages(backend, messages)
        for _ in range(count):
            report("mail sent")
        return count

    locmem.EmailBackend.send_messages = send_and_report
    if signals := sys.modules.get("django.contrib.auth.signals"):
        # `RIVAL_EXEMPTIONS` in pipeline/src/scan/race/case.rs has the same text. It ignores this
        # event in a race between two different users, since both of them may log in.
        signals.user_logged_in.connect(lambda **_: report("user logged in"), weak=False)
