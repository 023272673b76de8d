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
    _Option(
        "since",
        "REF",
        "scan only what has changed since this Git reference, and report only the new races",
    ),
    _Option("on", "DATABASE", "the database on which the races run, such as postgres:18", True),
    _Option(
        "ignore",
        "TABLE[.COLUMN]",
        "leave this table or column out when results are compared, such as a log (repeatable)",
        True,
    ),
    _Option(
        "exclude",
        "PATTERN",
        "exclude the routes that match from the scan, such as '/admin/*' (repeatable)",
    ),
    _Option(
        "only", "PATTERN", "scan only the routes that match, such as 'POST /orders/*' (repeatable)"
    ),
    _Option("baseline", "FILE", "the file of the findings that you have accepted"),
    _Option(
        "fail-on",
        "LEVEL",
        "which findings fail: violated (only definite bugs) or error (also those for review)",
        True,
    ),
    _Option("max-time", "DURATION", "the time limit for all races together, such as 30s or 5min"),
    _Option("jobs", "N", "the number of races that run in parallel"),
    _Option("shard", "I/N", "divide the races into N parts, and run only part I"),
    _Option(
        "thorough",
        None,
        "race every request that writes, and more pairs of different requests",
        True,
    ),
    _Option("fixes", "WHEN", "whether to try common fixes: auto, always or never"),
    _Option("html", "FILE", "also write an HTML report that steps through each finding"),
    _Option("format", "FORMAT", "the format of the report: human, json, junit, github or sarif"),
    _Option("output", "FILE", "write the report in the format of --rowlock-format to this file"),
    _Option(
        "allow-service",
        "ADDRESS",
        "a service other than the database that the application may call during a race, as "
        "HOST:PORT or a URL; plain HTTP calls to localhost are tried in different orders "
        "(repeatable)",
        True,
    ),
    _Option(
        "trust-service",
        "ADDRESS",
        "a service that the application may call freely, because you trust that it does not "
        "affect the result, as HOST:PORT or a URL; its calls are not checked (repeatable)",
        True,
    ),
    _Option(
        "no-sandbox",
        None,
        "run SQL on the temporary server as a superuser, so it can run programs and access files",
        True,
    ),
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
