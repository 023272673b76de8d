"""Compares the report of a check with the oracle's table. Results are in the words of the table."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from .oracle.table import ROWS, Entry, Table

# The results that fail a check. `violated` stands for any further property.
VIOLATIONS = {"NEVER", "TWICE", "stalled", "violated"}

PROPERTIES = {
    "no job is lost": "NEVER",
    "only a fault repeats a job": "TWICE",
    "every worker keeps taking jobs": "stalled",
}

# The JSON's word and the table's words for each reaction to a failed handler, from the worst.
REACTIONS = {
    "treated-as-success": "treated as success",
    "not-retried": "not retried",
    "recorded": "recorded, not retried",
    "retried": "retried",
}


class Grade(StrEnum):
    RIGHT = "right"
    # The row says `once so far` or `at least once`, and that is true.
    HEDGED = "true hedge"
    # The row says that Rowlock has not decided it.
    OPEN = "open"
    # No run of the oracle has decided the row.
    UNGRADED = "ungraded"
    MISSED_VIOLATION = "missed violation"
    FALSE_VIOLATION = "false violation"
    OTHER_VIOLATION = "other violation"
    MISSED_REPETITION = "missed repetition"
    FALSE_REPETITION = "false repetition"
    OTHER_RESULT = "other result"

    @property
    def is_wrong(self) -> bool:
        return self not in (Grade.RIGHT, Grade.HEDGED, Grade.OPEN, Grade.UNGRADED)

    @property
    def lacks_witness(self) -> bool:
        """Whether Rowlock claims more than the oracle has seen, which more runs may resolve."""
        return self in (Grade.FALSE_VIOLATION, Grade.FALSE_REPETITION)


class Kind(StrEnum):
    CORRECT = "correct"
    # The worker's only bug is that it acknowledges a failed job, which makes a check `incomplete`.
    DISCARDS = "discards"
    FAULTY = "faulty"


class Verdict(StrEnum):
    RIGHT = "right"
    FALSE_PASS = "FALSE PASS"
    FALSE_ALARM = "FALSE ALARM"
    INCONCLUSIVE = "inconclusive"


@dataclass
class Report:
    # The exit code of the check, or None if it has reached the limit on its CPU time.
    code: int | None
    cpu: float
    # The result of each row.
    rows: dict[str, str]


@dataclass
class GradedRow:
    grade: Grade
    reported: str
    right: set[str]


@dataclass
class Judgment:
    kind: Kind
    verdict: Verdict
    rows: dict[str, GradedRow]


def reported_rows(case: dict[str, Any]) -> dict[str, str]:
    """Returns the result of each row in a `case` of Rowlock's JSON output."""
    table = case.get("faults", {"rows": []})
    return {row["fault"]: reported_result(row, table["text"]) for row in table["rows"]}


def reported_result(row: dict[str, Any], text: str) -> str:
    match row:
        case {"result": "violated", "property": name}:
            return PROPERTIES.get(name, "violated")
        case {"failure": "treated-as-success"}:
            return "treated as success"
        case {"result": "unknown"}:
            return "unknown"
        case {"result": "not-checked"}:
            return "not checked"
        case {"failure": reaction}:
            return REACTIONS[reaction]
        case {"result": "repeated"}:
            return "twice"
    # JSON says `no-violation` for all of these three results. Only its text tells them apart.
    cell = rf"^ *{row['fault']}  +(once|once so far|at least once)(?:  |$)"
    if found := re.search(cell, text, re.MULTILINE):
        return found[1]
    raise ValueError(f"the row {row['fault']} of this table has an unexpected result:\n{text}")


def right_results(row: str, entry: Entry) -> set[str]:
    """Returns the worst outcome of a row, or nothing if no run has decided it.

    Several violations can be right, because a check reports only the first that it finds.
    """
    if violations := VIOLATIONS & entry["outcomes"].keys():
        return violations
    for result in REACTIONS.values() if row == "error" else ["twice", "once"]:
        if result in entry["outcomes"]:
            return {result}
    return set()


def grade(reported: str, right: set[str]) -> Grade:
    if reported in right:
        return Grade.RIGHT
    if reported in ("unknown", "not checked"):
        return Grade.OPEN
    if not right:
        return Grade.UNGRADED
    if right & VIOLATIONS:
        if reported == "treated as success":
            return Grade.OPEN
        return Grade.OTHER_VIOLATION if reported in VIOLATIONS else Grade.MISSED_VIOLATION
    if reported in VIOLATIONS:
        return Grade.FALSE_VIOLATION
    if reported == "at least once" or (reported == "once so far" and right == {"once"}):
        return Grade.HEDGED
    if reported in ("once", "once so far"):
        return Grade.MISSED_REPETITION
    return Grade.FALSE_REPETITION if reported == "twice" else Grade.OTHER_RESULT


def kind_of_worker(right: dict[str, set[str]]) -> Kind:
    if any(results & VIOLATIONS for results in right.values()):
        return Kind.FAULTY
    return Kind.DISCARDS if "treated as success" in right["error"] else Kind.CORRECT


def grade_verdict(kind: Kind, report: Report) -> Verdict:
    if report.code == 0:
        return Verdict.RIGHT if kind == Kind.CORRECT else Verdict.FALSE_PASS
    if report.code == 1:
        return Verdict.FALSE_ALARM if kind == Kind.CORRECT else Verdict.RIGHT
    if kind == Kind.DISCARDS and report.rows.get("error") == "treated as success":
        return Verdict.RIGHT
    return Verdict.INCONCLUSIVE


def judge(table: Table, report: Report) -> Judgment:
    right = {row: right_results(row, entry) for row, entry in table.items()}
    if report.code is None:
        graded = []
    elif right["none"] & VIOLATIONS or report.rows.get("none") in VIOLATIONS:
        # If a worker fails without a fault, its other rows say nothing about their faults.
        graded = ["none"]
    else:
        graded = ROWS
    rows = {}
    for row in graded:
        reported = report.rows.get(row, "not checked")
        rows[row] = GradedRow(grade(reported, right[row]), reported, right[row])
    kind = kind_of_worker(right)
    return Judgment(kind, grade_verdict(kind, report), rows)
