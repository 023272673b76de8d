"""A pytest plugin that writes the CPU time of each request to the file in REQUEST_TIMES."""

import json
import os
import time
from importlib.util import find_spec

_requests = []


def _note(method, path, status, start):
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    request = {"test": test, "method": method, "path": path, "status": status}
    _requests.append({**request, "seconds": time.process_time() - start})


def _time_django():
    from django.core.handlers.base import BaseHandler

    original = BaseHandler.get_response

    def get_response(self, request):
        # A view may change the request.
        method = request.method
        path = request.path
        start = time.process_time()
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

        start = time.process_time()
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

        start = time.process_time()
        await original(self, scope, receive, respond)
        _note(scope["method"], scope["path"], statuses[0], start)

    Starlette.__call__ = call


def pytest_sessionstart():
    frameworks = {"django": _time_django, "flask": _time_flask, "starlette": _time_starlette}
    for name, install in frameworks.items():
        if find_spec(name):
            install()


def pytest_sessionfinish():
    with open(os.environ["REQUEST_TIMES"], "w") as file:
        json.dump(_requests, file)
