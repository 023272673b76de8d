"""The adapter for Flask."""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from rowlock._scan import sqlalchemy
from rowlock._scan.recorder import Request, Response

_KEY = "rowlock.request"
_PLACEHOLDER = re.compile(r"<(?:[^<>]*:)?(\w+)>")


def install() -> None:
    flask = import_module("flask")
    # Middleware replaces `wsgi_app`, and may have done so already.
    original = flask.Flask.__call__

    @functools.wraps(original)
    def call(app: Any, environ: dict[str, Any], start_response: Any) -> Any:
        with Request(environ.get("REQUEST_METHOD", "GET"), environ.get("PATH_INFO", "")) as request:
            if not request.is_wanted:
                return original(app, environ, start_response)
            request.pause(lambda: _replay(original, app, environ))
            with request.guard():
                request.contents.add_wsgi(environ)
                request.contents.add_settings(app.config.items())

            def start(status: str, *arguments: Any, **keywords: Any) -> Any:
                with request.guard():
                    request.status = int(status[:3])
                    request.contents.headers += arguments[0] if arguments else ()
                return start_response(status, *arguments, **keywords)

            environ[_KEY] = request
            try:
                return original(app, environ, start)
            finally:
                environ.pop(_KEY, None)
                # A context that the test has pushed postpones the teardown, which may commit.
                sqlalchemy.record_unflushed(request)

    def note_route(_app: object, **_: object) -> None:
        request, rule = flask.request.environ.get(_KEY), flask.request.url_rule
        if request and rule:
            request.route = _PLACEHOLDER.sub(r"{\1}", rule.rule)
            request.contents.parameters.update(flask.request.view_args or {})

    flask.Flask.__call__ = call
    flask.request_started.connect(note_route, weak=False)


def _replay(call: Callable[..., Any], app: Any, environ: dict[str, Any]) -> Response:
    flask = import_module("flask")
    head: list[Any] = []
    chunks: list[bytes] = []

    def start(status: str, headers: list[tuple[str, str]], exc_info: object = None) -> Any:
        head[:] = int(status[:3]), {name.lower(): value for name, value in headers}
        return chunks.append

    # A request shares a context that the test has pushed, and then does not tear it down.
    has_context = flask.has_app_context() and flask.current_app._get_current_object() is app
    teardowns: list[object] = []
    failure = None
    flask.appcontext_tearing_down.connect(lambda app, **_: teardowns.append(app), weak=False)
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
