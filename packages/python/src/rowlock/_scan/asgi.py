"""Records and replays the requests to Starlette, on which FastAPI is built."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import traceback
from collections.abc import Awaitable, Callable, Mapping
from importlib import import_module
from typing import Any

from rowlock._scan import sqlalchemy
from rowlock._scan.guard import guard, text_of
from rowlock._scan.recorder import Request, Response

_Message = dict[str, Any]
_Application = Callable[[Any, Any], Awaitable[None]]

# How long a replayed request waits for the asyncio tasks that it has started. The limit is needed
# because some tasks never end.
_TASKS_SECONDS = 3
_FIRST_ERROR_STATUS = 400


def install() -> None:
    starlette = import_module("starlette.applications").Starlette
    original = starlette.__call__

    @functools.wraps(original)
    async def call(app: Any, scope: _Message, receive: Any, send: Any) -> None:
        is_http = False
        with guard:
            is_http = scope.get("type") == "http"
        if not is_http:
            return await original(app, scope, receive, send)  # type: ignore[no-any-return]
        application = functools.partial(original, app)
        with Request(on_any_thread=True) as request:
            with request.guard():
                request.identify(scope.get("method", "GET"), scope.get("path", ""))
                if asyncio.events._get_running_loop() is None:
                    request.skip("its test does not run on asyncio", "run the test on asyncio")
            try:
                await _record(request, app, application, scope, receive, send)
            finally:
                with request.guard():
                    request.route = _route(request.path, scope.get("path_params", {}))
                    contents = request.contents
                    contents.query = scope.get("query_string", b"")
                    contents.headers += scope.get("headers", ())
                    contents.parameters.update(scope.get("path_params", {}))
                    contents.bodies.append("".join(request.hints.get("body", ())).encode("latin-1"))

    starlette.__call__ = call


async def _record(
    request: Request,
    app: Any,
    application: Callable[..., Awaitable[None]],
    scope: _Message,
    receive: Any,
    send: Any,
) -> None:
    if not request.is_wanted:
        return await application(scope, receive, send)

    def replay(scope: _Message = scope) -> Response:
        again = functools.partial(
            _call_with_current_rows, app, functools.partial(application, scope)
        )
        return _replay(again, "".join(request.hints["body"]).encode("latin-1"))

    def duplicate() -> Callable[[], Response]:
        # Middleware changes the headers and the state in place.
        copy = {
            key: each.copy() if type(each) in (dict, list) else each for key, each in scope.items()
        }
        overrides = dict(getattr(app, "dependency_overrides", {}))

        def replay_copy() -> Response:
            # The test may since have overridden a dependency in order to act as another user.
            app.dependency_overrides = overrides
            return replay(copy)

        return replay_copy

    request.pause(replay, duplicate)
    # Reading the body before the application does could block. So the body is collected while the
    # application reads it, and the forked process gets it later through `hints`.
    body = request.hints["body"] = []

    async def receive_and_record() -> Any:
        message = await receive()
        with request.guard():
            body.append(bytes(message.get("body", b"")).decode("latin-1"))
        return message

    async def record_and_send(message: _Message) -> None:
        with request.guard():
            if message.get("type") == "http.response.start":
                request.status = int(message["status"])
                # The headers may be any iterable. Reading an iterator here would consume it.
                if isinstance(headers := message.get("headers"), list):
                    request.contents.headers += headers
        await send(message)

    await application(scope, receive_and_record, record_and_send)
    if request.status < _FIRST_ERROR_STATUS:
        with request.guard():
            await sqlalchemy.run_sync(lambda: sqlalchemy.record_unflushed(request))


async def _call_with_current_rows(
    app: Any, application: _Application, receive: Any, send: Any
) -> None:
    """Reloads the model objects in the test's dependency overrides, and then runs the request.

    A test often overrides a FastAPI dependency such as ``current_user`` with a function that
    returns an object which the test has created. The real dependency would read that row in each
    request, so the replay does too. If the row has been deleted, the response is 401.
    """
    supplied: list[object] = []
    for override in getattr(app, "dependency_overrides", {}).values():
        # The override may not be a function, or may refer to a variable that is not assigned yet.
        with contextlib.suppress(TypeError, ValueError):
            variables = inspect.getclosurevars(override)
            supplied += [*variables.nonlocals.values(), *variables.globals.values()]
    if await sqlalchemy.run_sync(lambda: sqlalchemy.reload(supplied)):
        await application(receive, send)
    else:
        await send({"type": "http.response.start", "status": 401})


def _route(path: str, parameters: Mapping[str, object]) -> str:
    """Replaces the values of path parameters by their names, as in ``/orders/{id}``.

    The pattern of the matched route cannot be used instead, because it lacks the prefixes of the
    routers that contain the route.
    """
    head, tail = path, ""
    for name, value in reversed(list(parameters.items())):
        text = text_of(value)
        # Prefer an occurrence of the value that is a whole segment of the path.
        start = f"{head}/".rfind(f"/{text}/") + 1 or head.rfind(text)
        if text and start >= 0:
            head, tail = head[:start], f"{{{name}}}{head[start + len(text) :]}{tail}"
    return head + tail


def _replay(application: _Application, body: bytes) -> Response:
    return sqlalchemy.run_on_new_loop(_serve(application, body))


async def _serve(application: _Application, body: bytes) -> Response:
    unread = [{"type": "http.request", "body": body}]
    response = Response(500)
    chunks: list[bytes] = []
    is_complete = asyncio.Event()

    async def receive() -> Mapping[str, object]:
        if unread:
            return unread.pop()
        await is_complete.wait()
        return {"type": "http.disconnect"}

    async def send(message: _Message) -> None:
        nonlocal response
        if message["type"] == "http.response.start":
            headers = {name.lower(): value for name, value in message.get("headers", ())}
            response = Response(
                message["status"],
                location=headers.get(b"location", b"").decode("latin-1"),
                content_encoding=headers.get(b"content-encoding", b"").decode("latin-1"),
            )
        elif message["type"] == "http.response.body":
            chunks.append(bytes(message.get("body", b"")))
            if not message.get("more_body"):
                is_complete.set()

    has_succeeded = False
    try:
        await application(receive, send)
        has_succeeded = response.status < _FIRST_ERROR_STATUS
    except Exception:
        # If a background task fails after the response was sent, a real client still gets that
        # response. So `response` is kept.
        traceback.print_exc()
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(tasks, timeout=_TASKS_SECONDS)
    await sqlalchemy.run_sync(lambda: sqlalchemy.finish(commits=has_succeeded))
    return response._replace(body=b"".join(chunks))
