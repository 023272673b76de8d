"""Forks so that the child is restricted before any code of the application runs in it.

Python calls the handlers of `os.register_at_fork` in the order of their registration, and one may
open a connection or start a thread. So the plugin imports this module before the application.
"""

from __future__ import annotations

import os
from _thread import get_ident
from collections.abc import Callable

_first_actions: dict[int, Callable[[], None]] = {}


def fork(first: Callable[[], None]) -> int:
    """Like `os.fork`, but the child calls `first` before the handlers of `os.register_at_fork`.

    If `first` raises an exception, the child exits.
    """
    _first_actions[get_ident()] = first
    try:
        return os.fork()
    finally:
        _first_actions.pop(get_ident(), None)


def _act() -> None:
    if first := _first_actions.pop(get_ident(), None):
        try:
            first()
        except BaseException as error:
            try:
                os.write(2, f"{type(error).__name__}: {error}\n".encode())
            finally:
                os._exit(1)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_act)
