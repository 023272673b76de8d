"""Lets a replayed request reuse the Jinja templates that were compiled for it in the test.

Each replay runs in a new fork, and would otherwise compile them again. It still asks the
application's loader for the source, since a loader may read the database.
"""

from __future__ import annotations

import functools
import marshal
from importlib import import_module
from types import CodeType
from typing import Any

from rowlock._scan.guard import guard
from rowlock._scan.recorder import preloaders, session

# The compiled code of each template, by its name, its file and its source. It is filled only in a
# fork that replays a request. None means that the template has to be compiled again.
_compiled: dict[tuple[str, str, str], CodeType | None] = {}


def install() -> None:
    environment = import_module("jinja2").Environment
    original = environment.compile

    @functools.wraps(original)
    def compile_once(self: Any, source: Any, *arguments: Any, **keywords: Any) -> Any:
        __tracebackhide__ = True
        key: Any = (*arguments, source)
        is_from_loader, code = False, None
        with guard:
            # A loader passes three strings: the source, the name and the file.
            is_from_loader = not keywords and [isinstance(each, str) for each in key] == [True] * 3
            code = _compiled.get(key) if is_from_loader else None
        code = code or original(self, source, *arguments, **keywords)
        if not is_from_loader:
            return code
        with guard:
            for request in list(session.running):
                request.hints.setdefault("jinja", []).append((key, marshal.dumps(code).hex()))
        return code

    environment.compile = compile_once
    preloaders.append(_preload)


def _preload(hints: dict[str, Any]) -> None:
    for key, data in hints.get("jinja", ()):
        code = marshal.loads(bytes.fromhex(data))
        # Two Jinja environments with different settings may compile the same file differently.
        # Neither result is reused then.
        if _compiled.setdefault(tuple(key), code) != code:
            _compiled[tuple(key)] = None
