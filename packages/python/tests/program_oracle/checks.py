"""Lets Rowlock check a pair of programs. No other module imports the package `rowlock`."""

import resource
import sys
from typing import NamedTuple

import rowlock

import program
from generator import FAULTS, INITIAL_ROWS, Pair, schema, start_of

UNEXPECTED = "an outcome that the real database cannot have"

# The limit only ends a search that hangs. It makes the verdict `incomplete`, which is no agreement.
_SECONDS_MAX = 900

_ROWS = (
    "SELECT 't' || id || '=' || v AS x FROM t UNION ALL SELECT 'u' || k || '=' || v FROM u "
    "UNION ALL SELECT line FROM result"
)
_MYSQL_ROWS = (
    "SELECT concat('t', id, '=', v) AS x FROM t UNION ALL SELECT concat('u', k, '=', v) FROM u "
    "UNION ALL SELECT line FROM result"
)

# Each query returns the current rows as one text, in the form of the enumeration's outcomes.
_OUTCOME = {
    "postgres": f"""SELECT string_agg(x, ' ' ORDER BY x COLLATE "C") AS s FROM ({_ROWS}) r""",
    "mysql": "SELECT group_concat(x ORDER BY CAST(x AS BINARY) SEPARATOR ' ') AS s "
    f"FROM ({_MYSQL_ROWS}) r",
    "sqlite": f"SELECT group_concat(x, ' ') AS s FROM ({_ROWS} ORDER BY 1)",
}


class Answer(NamedTuple):
    """Rowlock's result."""

    verdict: str
    property: str | None
    report: str
    cpu_seconds: float
    """The CPU time of the check, including that of the programs."""


def all_outcomes(pair: Pair, url: str | None, required: list[str], possible: list[str]) -> Answer:
    """Checks in one search that each `required` outcome occurs, and only `possible` ones do.

    Statements are interrupted only while they wait for a lock, as in the enumeration.
    """
    explorer = _explorer(pair, url)
    if url is None and pair.database != "sqlite":
        explorer.options("--granularity=statement").faults(_faults(pair, "delay=1"))
    explorer.at_end(UNEXPECTED, _query(pair, "NOT IN", possible))
    for outcome in required:
        explorer.sometimes(outcome, _query(pair, "IN", [outcome]))
    return _check(explorer)


def one_outcome(pair: Pair, url: str | None, outcome: str) -> Answer:
    """Checks with the default bounds that no run ends with `outcome`."""
    return _check(_explorer(pair, url).at_end(outcome, _query(pair, "IN", [outcome])))


def cpu_seconds() -> float:
    """Returns the CPU time of this process and of its children that have ended."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def _query(pair: Pair, operator: str, outcomes: list[str]) -> str:
    literals = ", ".join(f"'{outcome}'" for outcome in outcomes)
    return f"SELECT s FROM ({_OUTCOME[pair.database]}) q WHERE s {operator} ({literals})"


def _faults(pair: Pair, delay: str) -> str:
    return f"{delay},{FAULTS[pair.family]}" if pair.family in FAULTS else delay


def _explorer(pair: Pair, url: str | None) -> rowlock.Explorer:
    explorer = rowlock.Explorer(f"pair {pair.seed}")
    explorer.setup(";\n".join([*schema(pair.database), *INITIAL_ROWS]))
    explorer.allow_no_contention().budget("unlimited").max_time(_SECONDS_MAX)
    # A real server must not stand in for a simulator that lacks a statement.
    explorer.options("--threads=1", "--fixes=never", "--real-server=never")
    style = "asyncio" if pair.has_event_loop else "blocking"
    for name, source in zip("ab", pair.sources, strict=False):
        arguments = [source, pair.driver, style, str(pair.connections)]
        if start_of(pair.seed) == "command":
            process = [sys.executable, program.__file__, *arguments]
        else:
            process = program.prepare(*arguments)
        explorer.process(process, name=name, count=2 // len(pair.sources))
    if pair.database == "sqlite":
        explorer.on("sqlite:wal" if pair.is_wal else "sqlite")
    else:
        explorer.on(url or f"sim:{pair.database}")
    if pair.family in FAULTS:
        explorer.faults(_faults(pair, "delay"))
    if pair.family == "pooler":
        explorer.pooler(2)
    return explorer


def _check(explorer: rowlock.Explorer) -> Answer:
    start = cpu_seconds()
    try:
        result = explorer.check()
    except rowlock.RowlockError as error:
        return Answer("error", None, str(error), cpu_seconds() - start)
    return Answer(result.verdict, result.property, result.report, cpu_seconds() - start)
