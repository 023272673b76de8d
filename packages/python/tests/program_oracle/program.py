"""Starts a generated program, either as a function or as a command.

The command is `python program.py ARGUMENTS`, with the arguments of `prepare`. It has only one
thread.
"""

import functools
import sys
from collections.abc import Callable

import drivers
from client import load


def prepare(source: str, driver: str, style: str, connections: str) -> Callable[[], None]:
    """Imports what a program needs, and returns a function that runs one instance of it.

    `style` is `asyncio` or `blocking`. The other arguments are those of a `Pair`, as text.
    """
    if style == "blocking":
        return functools.partial(drivers.run, load(source), __import__(driver))
    import async_drivers

    return functools.partial(async_drivers.run, load(source), __import__(driver), int(connections))


if __name__ == "__main__":
    prepare(*sys.argv[1:])()
