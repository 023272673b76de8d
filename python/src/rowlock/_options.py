"""The options of a scan, which pytest and ``python -m rowlock.scan`` share."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

# The environment at startup. A scan runs the tests again with these variables, and not with the
# changes that the tests have made to them.
INITIAL_ENVIRONMENT = dict(os.environ)


class _Option(NamedTuple):
    """An option of ``rowlock scan``, which is accepted with the prefix ``--rowlock-``."""

    name: str
    value: str | None
    help: str
    # Whether to include it in the command line that a report suggests for reproducing a finding.
    is_repeated: bool = False


_OPTIONS = (
    _Option("since", "REF", "report only the races that are new since this Git reference"),
    _Option("on", "DATABASE", "the database on which the requests race", True),
    _Option("ignore", "TABLE[.COLUMN]", "do not compare this table or column", True),
    _Option("exclude", "PATTERN", "do not race the routes that match"),
    _Option("only", "PATTERN", "race only the routes that match"),
    _Option("baseline", "FILE", "the accepted findings, which do not fail"),
    _Option("fail-on", "LEVEL", "the findings that fail: violated or error", True),
    _Option("max-time", "DURATION", "the time budget of the scan"),
    _Option("jobs", "N", "how many races run at once"),
    _Option("shard", "I/N", "run only this part of the races"),
    _Option("thorough", None, "also race requests that are like an earlier one", True),
    _Option("fixes", "WHEN", "whether to look for fixes"),
    _Option("html", "FILE", "write an HTML report"),
    _Option("format", "FORMAT", "the format of the report"),
    _Option("output", "FILE", "write the report in that format to this file"),
    _Option("allow-service", "ADDRESS", "let the requests connect to this service", True),
    _Option("trust-service", "ADDRESS", "let the requests use this service unchecked", True),
    _Option("no-sandbox", None, "run SQL as the superuser of the temporary server", True),
    _Option("verbose", None, "print every finding in full, and list the skipped requests"),
)


def declare(add: Callable[..., object]) -> None:
    """Declares the options through a function like `argparse.ArgumentParser.add_argument`."""
    add(
        "--rowlock-atomic-requests",
        action="store_true",
        help="race with Django's ATOMIC_REQUESTS, whatever the test settings say",
    )
    for name, value, text, _ in _OPTIONS:
        if value is None:
            add(f"--rowlock-{name}", action="append_const", const=None, help=text)
        else:
            add(f"--rowlock-{name}", action="append", metavar=value, help=text)


def translate(values: Any, directory: Path) -> tuple[list[str], list[str]]:
    """Converts the parsed ``--rowlock-*`` options into two lists of arguments.

    The first is for ``rowlock scan``. The second has the ``--rowlock-*`` options that a user has to
    pass again to reproduce a finding.

    `values` is the parser's namespace, in which files are relative to `directory`.
    """
    arguments = []
    repeated = ["--rowlock-atomic-requests"] if values.rowlock_atomic_requests else []
    for option in _OPTIONS:
        for value in getattr(values, f"rowlock_{option.name.replace('-', '_')}") or ():
            if option.value == "FILE":
                value = directory / value
            argument = option.name if value is None else f"{option.name}={value}"
            arguments.append(f"--{argument}")
            repeated += [f"--rowlock-{argument}"] if option.is_repeated else []
    return arguments, repeated
