"""The pytest plugin, which provides the fixture ``rowlock`` and ``--rowlock-scan``.

pytest loads it in every run, whether or not the project uses Rowlock. So it imports the rest of the
package only when that is needed. It also must load under pytest 6.2, the first version that runs on
Python 3.10.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import pytest

# `_fork` has to register its fork handler before the application can register any.
from rowlock import _fork, _options, _summary  # noqa: F401

if TYPE_CHECKING:
    from _pytest.terminal import TerminalReporter

    from rowlock import Explorer

_HEADINGS = {
    _summary.NOTICE: "Notices from Rowlock",
    _summary.PARTIAL_PASS: "Rowlock checked only some of the runs",
    _summary.REPORT: "Reports of Rowlock with ROWLOCK_OPTIONS",
    _summary.REMINDER: "Warnings from Rowlock",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("rowlock", "finding races with Rowlock")
    group.addoption(
        "--rowlock-scan", action="store_true", help="race the requests that the tests send"
    )
    group.addoption(
        "--rowlock-update-baseline",
        action="store_true",
        help="add the findings of the fixture `rowlock` to the baseline",
    )
    _options.declare(group.addoption)


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    if not config.getoption("rowlock_scan") or config.getoption("collectonly"):
        return
    if config.getoption("rowlock_update_baseline"):
        message = "a scan does not update the baseline; run `rowlock accept` after it"
        raise pytest.UsageError(message)
    from rowlock._scan import plugin

    plugin.register(config)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    _summary.properties = item.user_properties


def pytest_runtest_logfinish() -> None:
    _summary.properties = None


def pytest_terminal_summary(terminalreporter: TerminalReporter) -> None:
    stats = terminalreporter.stats
    # Every test has a report of its teardown, whatever its outcome, with all of its properties.
    teardowns = [
        report
        for reports in stats.values()
        for report in reports
        if getattr(report, "when", None) == "teardown"
    ]
    for kind, heading in _HEADINGS.items():
        is_reminder = kind == _summary.REMINDER
        texts = [
            f"{report.nodeid}: {text}"
            for report in (teardowns if is_reminder else stats.get("passed", ()))
            for name, text in getattr(report, "user_properties", ())
            if name == kind
        ]
        if texts:
            terminalreporter.section(heading, yellow=is_reminder)
            terminalreporter.line("\n\n".join(texts))


@pytest.fixture
def rowlock(request: pytest.FixtureRequest) -> Explorer:
    """An empty `rowlock.Explorer`, which checks every interleaving of the given processes."""
    from rowlock._explorer import Explorer
    from rowlock._identity import file_stem

    config = request.config
    explorer = Explorer(request.node.name, config.rootpath)
    # A report says that `-v` shows all of its steps.
    explorer._is_verbose = config.getoption("verbose", 0) > 0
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
        # pytest-django blocks database access to protect real databases. The checked functions run
        # in forks that connect only to Rowlock's database, so the block is lifted there. The
        # fixture gives no blocker if Django is not configured.
        if blocker := request.getfixturevalue("django_db_blocker"):
            explorer.after_fork(blocker.unblock)
    return explorer
