"""Collects the parts of a request that may contain secrets, such as its headers and its body.

They are sent to the ``rowlock`` process, which decides which values are secrets, and masks those in
its output.
"""

from __future__ import annotations

import io
import posix
import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from rowlock._scan.guard import text_of

# Only this many bytes of a body are searched for secrets.
_BODY_BYTES_MAX = 1 << 20

# A name and its value.
_Variable = tuple[str | bytes, str | bytes]

# The environment variables and settings that have been sent to `rowlock`. It remembers the secrets
# in them, so each is sent only once.
_sent_variables: set[_Variable] = set()


@dataclass
class Contents:
    """The data of a request and the application's configuration, which may contain secrets.

    Attributes:
        bodies: The body of the request, once for each form in which the framework has it, such as
            raw bytes and parsed form fields.
        headers: The headers of the request and of its response.
        parameters: The path parameters, by name.
        variables: The environment variables, and the settings of the application.
        choices: The strings that the models list as the only valid values of some column, as with
            Django's ``choices``.
    """

    query: str | bytes = ""
    bodies: list[str | bytes] = field(default_factory=list)
    headers: list[tuple[Any, Any]] = field(default_factory=list)
    parameters: dict[str, object] = field(default_factory=dict)
    variables: set[_Variable] = field(default_factory=set)
    choices: set[str] = field(default_factory=set)

    def add_wsgi(self, environ: Mapping[str, Any]) -> None:
        """Adds the query, headers and body of a WSGI request, without consuming the body."""
        self.query = environ.get("QUERY_STRING") or ""
        for key, value in environ.items():
            if key.startswith("HTTP_"):
                self.headers.append((key.removeprefix("HTTP_"), value))
        if (body := _body_in_memory(environ)) is not None:
            self.bodies.append(body)

    def add_settings(self, settings: Iterable[tuple[object, object]]) -> None:
        # A subclass of `str` could be a lazy string, whose use runs code of the application.
        self.variables |= {(k, v) for k, v in settings if type(v) is str and type(k) is str}

    def add_environment(self) -> None:
        """Adds the environment variables, since a test may have set some that ``rowlock`` lacks."""
        # This is the storage behind `os.environ`, which would decode every variable each time.
        self.variables.update(posix.environ.items())

    def message(self) -> dict[str, object]:
        variables = self.variables - _sent_variables
        _sent_variables.update(variables)
        return {
            "query": _text(self.query),
            "bodies": [_text(body[:_BODY_BYTES_MAX]) for body in self.bodies],
            "headers": [(_text(name), _text(value)) for name, value in self.headers],
            "parameters": {name: _text(value) for name, value in self.parameters.items()},
            "variables": sorted((_text(name), _text(value)) for name, value in variables),
            "choices": [_text(value) for value in self.choices],
        }


def _body_in_memory(environ: Mapping[str, Any]) -> bytes | None:
    # The test clients of Django and Flask keep the body in memory, unless it is very large.
    stream = environ.get("wsgi.input")
    for each in [stream, *getattr(stream, "__dict__", {}).values()]:
        if isinstance(each, io.BytesIO) and not each.closed:
            return each.getvalue()
    return None


def copy_wsgi(environ: Mapping[str, Any]) -> dict[str, Any] | None:
    """Copies the environment of a WSGI request, or returns None if that would consume its body."""
    body = _body_in_memory(environ)
    return None if body is None else {**environ, "wsgi.input": io.BytesIO(body)}


def _text(value: object) -> str:
    """Converts a string, bytes or a UUID to valid Unicode.

    Any other object becomes an empty string, because converting it could run a query.
    """
    if isinstance(value, (str, uuid.UUID)):
        value = text_of(value).encode(errors="replace")
    return value.decode(errors="replace") if isinstance(value, bytes) else ""
