"""The oracle and the grading of benches/workers/score.py. No test here runs Rowlock."""

import ast
import sys
from dataclasses import replace
from pathlib import Path

import pytest

WORKERS = Path(__file__).parents[3] / "benches/workers"
sys.path.append(str(WORKERS))

from generated import totals  # noqa: E402
from generated.grading import Grade, Report, grade, judge, reported_rows  # noqa: E402
from generated.oracle.coroutines import translate  # noqa: E402
from generated.oracle.table import ROWS, Sampler  # noqa: E402
from generated.parameters import Worker, draw  # noqa: E402
from generated.program import source  # noqa: E402

# This worker takes one job at a time, under a lease that is much longer than its handler.
LEASE = Worker(
    seed=0,
    claim="lease",
    claim_form="one-statement",
    skip_locked=True,
    batch=1,
    threads=1,
    work=7,
    poll=5,
    lease=60,
    alive=60,
    renewal="none",
    beats=3,
    reaper="thread",
    reaper_period=30,
    reaper_first="runs",
    dead_workers="anti-join",
    beat_form="upsert",
    ack="delete",
    ack_time="each",
    fenced=False,
    ack_retry=False,
    on_db_error="sleep",
    release_own=False,
    on_failure="retry",
    retry_delay=5,
    max_attempts=0,
    on_sigterm="finish-batch",
    threads_stop="at-exit",
    delay=0,
    stager=False,
)


@pytest.mark.parametrize(
    ("changes", "row", "expected"),
    [
        ({}, "none", {"once"}),
        # The lease recovers a job, even one that was handled but not acknowledged.
        ({}, "crash", {"once", "twice"}),
        ({}, "outage", {"once", "twice"}),
        # A pause can outlast a lease, but a lock does not expire.
        ({}, "delay", {"once", "twice"}),
        ({"claim": "row-lock"}, "delay", {"once"}),
        ({"claim": "advisory"}, "delay", {"once"}),
        # A lock ends with its session, while the handler continues.
        ({"claim": "row-lock"}, "kill", {"once", "twice"}),
        # A handler of 7 seconds ends within the grace period of 30.
        ({}, "shutdown", {"once"}),
        # SIGTERM ends this worker at once, possibly between its handler and its acknowledgment.
        ({"on_sigterm": "die"}, "shutdown", {"once", "twice"}),
        # Ten jobs take 70 seconds, so the lease expires unless the worker renews it.
        ({"batch": 10}, "none", {"once", "TWICE"}),
        ({"batch": 10, "renewal": "owner"}, "none", {"once"}),
        # A job that is deleted before its handler runs cannot be repeated, but can be lost.
        ({"slips": ["ack-first"]}, "crash", {"once", "NEVER"}),
        ({"slips": ["ack-first"]}, "error", {"not retried"}),
        ({}, "error", {"retried"}),
        ({"max_attempts": 1}, "error", {"recorded, not retried"}),
        ({"slips": ["failure-acknowledged"]}, "error", {"treated as success"}),
        # Neither the claim nor a reaper takes a job that is `running` without a time of its claim.
        ({"claim": "status", "slips": ["retry-keeps-state"]}, "error", {"NEVER"}),
    ],
    # Parallel runners must agree on the names, and the order of a set differs between processes.
    ids=lambda value: str(sorted(value) if isinstance(value, set) else value),
)
def test_the_oracle_finds_the_outcomes_that_follow_from_the_design(changes, row, expected):
    sampler = Sampler(replace(LEASE, **changes))
    sampler.sample("none", 5)
    sampler.sample(row, 40)
    assert set(sampler.table[row]["outcomes"]) == expected


def test_the_oracle_imports_only_the_generator_and_the_standard_library():
    generator = [
        WORKERS / f"generated/{name}.py" for name in ("parameters", "statements", "program")
    ]
    oracle = list(WORKERS.glob("generated/oracle/*.py"))
    own_modules = {file.stem for file in generator + oracle}
    for file in generator + oracle:
        for node in ast.walk(ast.parse(file.read_text())):
            if not isinstance(node, ast.Import | ast.ImportFrom):
                continue
            module = getattr(node, "module", None)
            names = [module] if module else [alias.name for alias in node.names]
            allowed = own_modules if getattr(node, "level", 0) else sys.stdlib_module_names
            assert {name.partition(".")[0] for name in names} <= allowed, file


def test_every_seed_has_a_valid_program():
    for seed in range(1, 51):
        translate(source(draw(seed)))


@pytest.mark.parametrize(
    ("reported", "right", "expected"),
    [
        ("TWICE", {"NEVER", "TWICE"}, Grade.RIGHT),
        ("once so far", {"once"}, Grade.HEDGED),
        ("at least once", {"twice"}, Grade.HEDGED),
        ("once so far", {"twice"}, Grade.MISSED_REPETITION),
        ("at least once", {"NEVER"}, Grade.MISSED_VIOLATION),
        ("twice", {"TWICE"}, Grade.MISSED_VIOLATION),
        ("twice", {"once"}, Grade.FALSE_REPETITION),
        ("NEVER", {"twice"}, Grade.FALSE_VIOLATION),
        ("NEVER", {"TWICE"}, Grade.OTHER_VIOLATION),
        ("retried", {"not retried"}, Grade.OTHER_RESULT),
        ("unknown", {"NEVER"}, Grade.OPEN),
        ("not checked", {"once"}, Grade.OPEN),
        ("once", set(), Grade.UNGRADED),
    ],
)
def test_a_row_is_graded(reported, right, expected):
    assert grade(reported, right) == expected


def test_the_results_are_read_from_json():
    rows = [
        {"fault": "none", "result": "no-violation"},
        {"fault": "delay", "result": "repeated", "pause_ms": 60000},
        {"fault": "crash", "result": "violated", "property": "no job is lost"},
        {"fault": "drop", "result": "no-violation"},
        {"fault": "kill", "result": "violated", "property": "failed"},
        {"fault": "outage", "result": "not-checked"},
        {"fault": "error", "result": "unknown", "failure": "treated-as-success"},
    ]
    text = "none   once         all orders\ndrop   once so far  2 random runs, at 1 of 2 places"
    assert reported_rows({"faults": {"rows": rows, "text": text}}) == {
        "none": "once",
        "delay": "twice",
        "crash": "NEVER",
        "drop": "once so far",
        "kill": "violated",
        "outage": "not checked",
        "error": "treated as success",
    }


def score(code, reported, truth):
    """The arguments have the rows that differ from a worker that handles each job once."""
    usual = dict.fromkeys(ROWS, "once") | {"error": "retried"}
    table = {
        row: {"runs": 1, "outcomes": {outcome: (1, f"{row} 0")}}
        for row, outcome in (usual | truth).items()
    }
    report = Report(code, 1.0, {} if code is None else usual | reported)
    return totals.Score(LEASE, report, judge(table, report))


DISCARDS = {"error": "treated as success"}


@pytest.mark.parametrize(
    ("code", "reported", "truth", "verdict", "graded_rows"),
    [
        (0, {}, {}, "right", 8),
        (0, {}, {"kill": "stalled"}, "FALSE PASS", 8),
        (0, {}, DISCARDS, "FALSE PASS", 8),
        (1, {"kill": "NEVER"}, {}, "FALSE ALARM", 8),
        (1, {"none": "TWICE"}, {"none": "TWICE"}, "right", 1),
        (3, DISCARDS, DISCARDS, "right", 8),
        (3, DISCARDS, DISCARDS | {"crash": "NEVER"}, "inconclusive", 8),
        (None, {}, {}, "inconclusive", 0),
    ],
)
def test_a_verdict_is_graded(code, reported, truth, verdict, graded_rows):
    judgment = score(code, reported, truth).judgment
    assert (judgment.verdict, len(judgment.rows)) == (verdict, graded_rows)


def test_open_rows_and_true_hedges_do_not_count_as_wrong():
    scores = [
        score(0, {"drop": "once so far"}, {"crash": "NEVER", "kill": "twice"}),
        score(3, {"outage": "unknown"}, {}),
    ]
    counts = {name: rate.count for name, rate in totals.rates(scores).items()}
    assert [counts[name] for name in ("wrong rows", "open rows", "true hedges")] == [2, 1, 1]
    limits = {"false passes": 0, "false alarms": 0, "inconclusive checks": 1, "wrong rows": 2}
    assert totals.exceeded_limits(scores, limits) == [
        "The number of false passes is 1, and the limit is 0."
    ]
