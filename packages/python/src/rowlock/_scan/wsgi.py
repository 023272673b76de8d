"""Records and replays the requests to a Flask application."""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from rowlock._scan import sqlalchemy
from rowlock._scan.contents import copy_wsgi
from rowlock._scan.guard import guard
from rowlock._scan.recorder import Request, Response

_KEY = "rowlock.request"
_PLACEHOLDER = re.compile(r"<(?:[^<>]*:)?(\w+)>")


def install() -> None:
    flask = import_module("flask")
    # Hook `__call__` and not `wsgi_app`, which middleware may already have replaced on an instance.
    original, preprocess = flask.Flask.__call__, flask.Flask.preprocess_request

    @functools.wraps(original)
    def call(app: Any, environ: dict[str, Any], start_response: Any) -> Any:
        with Request() as request:
            with request.guard():
                request.identify(environ.get("REQUEST_METHOD", "GET"), environ.get("PATH_INFO", ""))
            if not request.is_wanted:
                return original(app, environ, start_response)
            request.pause(
                lambda: _replay(original, app, environ), lambda: _duplicate(original, app, environ)
            )
            with request.guard():
                request.contents.add_wsgi(environ)
                request.contents.add_settings(app.config.items())
                environ[_KEY] = request

            def start(status: str, *arguments: Any, **keywords: Any) -> Any:
                with request.guard():
                    request.status = int(status[:3])
                    request.contents.headers += arguments[0] if arguments else ()
                return start_response(status, *arguments, **keywords)

            try:
                return original(app, environ, start)
            finally:
                with request.guard():
                    environ.pop(_KEY, None)
                    # If the test has pushed an application context, Flask postpones the teardown
                    # functions, which may commit the session. So changes may still be unflushed.
                    sqlalchemy.record_unflushed(request)

    # The signal `request_started` is not used, since before Flask 2.3 it needs the package blinker.
    @functools.wraps(preprocess)
    def note_route(*arguments: Any, **keywords: Any) -> Any:
        with guard:
            request = flask.has_request_context() and flask.request.environ.get(_KEY)
            if request and (rule := flask.request.url_rule):
                request.route = _PLACEHOLDER.sub(r"{\1}", rule.rule)
                request.contents.parameters.update(flask.request.view_args or {})
        return preprocess(*arguments, **keywords)

    flask.Flask.__call__ = call
    flask.Flask.preprocess_request = note_route


def _duplicate(
    call: Callable[..., Any], app: Any, environ: dict[str, Any]
) -> Callable[[], Response] | None:
    """Returns a function that replays a copy of a request; see `Request.pause`."""
    # A context that outlives the request keeps the values in `g`, such as the current user.
    is_preserved = "werkzeug.debug.preserve_context" in environ or environ.get(
        "flask._preserve_context"
    )
    if is_preserved or sys.modules["flask"].has_app_context() or not (copy := copy_wsgi(environ)):
        return None
    return lambda: _replay(call, app, copy)


def _replay(call: Callable[..., Any], app: Any, environ: dict[str, Any]) -> Response:
    flask = import_module("flask")
    head: list[Any] = []
    chunks: list[bytes] = []

    def start(status: str, headers: list[tuple[str, str]], exc_info: object = None) -> Any:
        head[:] = int(status[:3]), {name.lower(): value for name, value in headers}
        return chunks.append

    # If the test has pushed an application context, the request may reuse it, and then does not run
    # its teardown functions. Production would run them, so they are called below.
    has_context = flask.has_app_context() and flask.current_app._get_current_object() is app
    teardowns: list[object] = []
    failure = None
    app.teardown_appcontext_funcs.append(teardowns.append)
    try:
        body = call(app, {**environ, "wsgi.errors": sys.stderr}, start)
        try:
            chunks.extend(body)
        finally:
            getattr(body, "close", lambda: None)()
    except Exception as error:
        failure = error
        raise
    finally:
        if has_context and not teardowns:
            app.do_teardown_appcontext(failure)
        sqlalchemy.finish(commits=False)
    status, fields = head
    content = b"".join(chunks)
    return Response(status, fields.get("location"), content, fields.get("content-encoding"))
