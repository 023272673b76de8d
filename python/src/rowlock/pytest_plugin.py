"""The pytest plugin, which provides the fixture ``rowlock`` and ``--rowlock-scan``.

pytest loads it in every run, whether or not the project uses Rowlock. So it imports the rest of the
package only on request, and evaluates nothing that pytest 6.2 lacks. That is the first version that
runs on Python 3.10.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import pytest

# It has to be loaded before the application.
from rowlock import _fork  # noqa: F401

if TYPE_CHECKING:
    from rowlock import Explorer


class _Option(NamedTuple):
    """An option of ``rowlock scan``, which pytest accepts with the prefix ``--rowlock-``."""

    name: str
    value: str | None
    help: str
    # Whether the command that repeats a finding needs it.
    is_repeated: bool = False


_OPTIONS = (
    _Option("on", "DATABASE", "the database on which the requests race", True),
    _Option("ignore", "TABLE[.COLUMN]", "do not compare this table or column", True),
    _Option("ignore-route", "PATTERN", "do not race the routes that match"),
    _Option("only", "PATTERN", "race only the routes that match"),
    _Option("baseline", "FILE", "the accepted findings, which do not fail"),
    _Option("update-baseline", None, "accept all findings by writing them to the baseline"),
    _Option("fail-on", "LEVEL", "the findings that fail: violated, review or error", True),
    _Option("max-time", "DURATION", "the time budget of the scan"),
    _Option("jobs", "N", "how many races run at once"),
    _Option("shard", "I/N", "run only this part of the races"),
    _Option("thorough", None, "also race requests that are like an earlier one", True),
    _Option("fixes", "WHEN", "whether to look for fixes"),
    _Option("html", "FILE", "write an HTML report"),
    _Option("format", "FORMAT", "the format of the report"),
    _Option("output", "FILE", "write the report in that format to this file"),
    _Option("allow-service", "ADDRESS", "let the requests connect to this service", True),
    _Option("ignore-service", "ADDRESS", "let the requests use this service unchecked", True),
    _Option("no-sandbox", None, "run SQL as the superuser of the temporary server", True),
    _Option("verbose", None, "also list accepted findings and skipped requests"),
)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("rowlock", "finding races with Rowlock")
    group.addoption(
        "--rowlock-scan", action="store_true", help="race the requests that the tests send"
    )
    group.addoption(
        "--rowlock-atomic-requests",
        action="store_true",
        help="race with Django's ATOMIC_REQUESTS, whatever the test settings say",
    )
    for name, value, text, _ in _OPTIONS:
        if value is None:
            group.addoption(f"--rowlock-{name}", action="append_const", const=None, help=text)
        else:
            group.addoption(f"--rowlock-{name}", action="append", metavar=value, help=text)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    if not config.getoption("rowlock_scan") or config.getoption("collectonly"):
        return
    from rowlock._scan.plugin import Command, Recording, lasting_arguments

    arguments, repeated = [], [*lasting_arguments(config), "--rowlock-scan"]
    if config.getoption("rowlock_atomic_requests"):
        repeated.append("--rowlock-atomic-requests")
    for option in _OPTIONS:
        for value in config.getoption(f"--rowlock-{option.name}") or ():
            if option.value == "FILE":
                value = config.invocation_params.dir / value
            argument = option.name if value is None else f"{option.name}={value}"
            arguments.append(f"--{argument}")
            repeated += [f"--rowlock-{argument}"] if option.is_repeated else []
    if config.getoption("verbose", 0) > 0 and "--verbose" not in arguments:
        arguments.append("--verbose")
    recording = Recording(config, repeated)
    config.pluginmanager.register(recording)
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Command(config, arguments, recording))


@pytest.fixture
def rowlock(request: pytest.FixtureRequest) -> Explorer:
    """An empty `rowlock.Explorer`, which checks every interleaving of the given processes."""
    from rowlock._explorer import Explorer, file_stem

    config = request.config
    explorer = Explorer(request.node.name, config.rootpath)
    for path in config.getoption("rowlock_baseline") or ():
        explorer.baseline(config.invocation_params.dir / path)
    for level in config.getoption("rowlock_fail_on") or ():
        explorer.fail_on(level)
    if config.getoption("rowlock_update_baseline"):
        explorer.options("--update-baseline")
    if cache := getattr(config, "cache", None):
        # Before pytest 7, the method has another name.
        make_directory = getattr(cache, "mkdir", None) or cache.makedir
        explorer.html(Path(make_directory("rowlock"), f"{file_stem(request.node.nodeid)}.html"))
    if config.pluginmanager.hasplugin("django"):
        # pytest-django forbids database access to protect real databases, which a child never uses.
        # It has no blocker if Django is not configured.
        if blocker := request.getfixturevalue("django_db_blocker"):
            explorer.after_fork(blocker.unblock)
    return explorer
