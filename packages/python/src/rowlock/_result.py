"""The result of a check."""

import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

Verdict = Literal[
    "holds", "no-violation", "violated", "review", "vacuous", "incomplete", "unsupported"
]

# The version of the JSON output that this package reads.
_SCHEMA = 2

_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


class RowlockError(Exception):
    """The check could not be run, for example because the setup script is invalid."""


@dataclass(frozen=True)
class Result:
    """The result of `Explorer.check`. Its string form is the report."""

    verdict: Verdict
    """The outcome of the check.

    ``review`` means that some run ends differently from running the processes one after another,
    which may be harmless. ``no-violation`` means that only some of the runs were checked, because
    the budget ran out or a worker never exits. ``vacuous`` means that the check has
    proved nothing, for example because the processes never conflicted.
    """
    passes: bool = field(repr=False)
    """Whether the check counts as passed.

    That is so for ``holds``, for ``no-violation``, and for a ``review`` that `Explorer.fail_on`
    lets pass.
    """
    kind: str | None
    """The category of the problem that a built-in check has found, if any.

    For example, ``twice`` means that work was done twice.
    """
    subjects: tuple[str, ...]
    """What is wrong in the finding of a built-in check.

    Each item is a table, a column such as ``account.balance``, or a part of the output such as
    ``response:status``.
    """
    accepted: tuple[str, ...] = field(repr=False)
    """The findings that do not fail because the baseline file lists them, as lines of it."""
    property: str | None
    """The name of the violated property."""
    detail: str | None
    """How the property was violated, or why the result is inconclusive."""
    confirmation: str | None
    """The outcome of replaying a finding on a real server, if `Explorer.confirm` was used.

    If the server shows the finding too, it is ``confirmed``, or ``same result`` for the verdict
    ``review``, or ``reproduced`` if the exact order of statements could not be forced.
    """
    program_runs: int | None
    """How many times a function or command was started. Not counted on a real server."""
    counts: Mapping[str, int] = field(repr=False)
    """The size of the search: ``states``, ``transitions``, ``statements``, ``waits`` and others."""
    live: Mapping[str, int] | None = field(repr=False)
    """For workers that never exit, the counts of what the random trials have exercised.

    The keys are ``episodes`` (the trials), ``jobs``, ``crashes``, ``pauses`` and others.
    """
    scope: str | None = field(repr=False)
    """The bounds of the search in full, including the clauses that `report` leaves out."""
    notes: tuple[str, ...] = field(repr=False)
    """All remarks about what the check did not cover, including those that `report` leaves out."""
    claim: str = field(repr=False)
    """The headline of the result, and its table by kind of fault if it has one."""
    report: str = field(repr=False)
    """The verdict with its scope and notes, or the counterexample with the programs' output."""
    html_report: Path | None = field(default=None, repr=False)
    """The HTML report of a finding, which shows the rows and locks at each step."""

    def __str__(self) -> str:
        return self.report

    def __bool__(self) -> bool:
        """Returns whether the verdict is a pass."""
        return self.passes


def parse_objects(output: str) -> dict[str, Any]:
    """Parses the JSON lines that ``rowlock check`` has printed, and returns them by ``type``.

    The keys ``notices`` and ``reminders`` have the texts of all objects of those two types. A
    reminder is a warning for the summary, for example that a regression file no longer applies.

    Raises:
        RowlockError: If they have results for several databases, isolation levels or variants.
    """
    objects: dict[str, Any] = {"notices": [], "reminders": []}
    for each in map(json.loads, filter(None, output.split("\n"))):
        if (schema := each.get("schema", _SCHEMA)) > _SCHEMA:
            raise RowlockError(
                f"the result is from a later version of Rowlock: its format has version {schema}, "
                f"and this package reads only up to version {_SCHEMA}; upgrade the package"
            )
        if each["type"] == "case" and "case" in objects:
            raise RowlockError(
                "the options select several cases, but a check has one result; pass at most one "
                "database and one isolation level"
            )
        objects[each["type"]] = each
        if each["type"] in ("notice", "reminder"):
            objects[f"{each['type']}s"].append(_CONTROL_CHARACTER.sub("\ufffd", each["text"]))
    return objects


def make_result(
    objects: Mapping[str, Any], diagnostics: str, html_report: Path | None, test_command: str
) -> Result:
    """Combines the JSON objects with standard error and the path of the HTML report, if any.

    `test_command` is the shell command that runs the test again.
    """
    case, confirmation = objects["case"], objects.get("confirmation", {})
    counts = case.get("counts", {})
    # A case can have a shorter table, scope and list of notes for its report.
    shown = {**case, **case.get("short", {})}
    if "counterexample" in objects:
        notes = (f"note: {note}" for note in shown.get("notes", ()))
        lines = [objects["counterexample"]["text"], *notes]
    else:
        lines = _describe(shown)
    order = case.get("schedule_file")
    parts = (
        diagnostics.strip(),
        "\n".join(lines).strip(),
        confirmation.get("message"),
        objects.get("fixes", {}).get("text", "").strip(),
        f"replay it: ROWLOCK_REPLAY={shlex.quote(order)} {test_command}" if order else None,
        f"HTML report: {html_report}" if html_report else None,
    )
    return Result(
        verdict=case["verdict"],
        passes=case["verdict"] in ("holds", "no-violation", "review") and case["met"],
        kind=case.get("kind"),
        subjects=tuple(case.get("subjects", ())),
        accepted=tuple(finding["key"] for finding in case.get("accepted", ())),
        property=case.get("property"),
        detail=case.get("detail"),
        confirmation=confirmation.get("verdict"),
        program_runs=case.get("program_runs"),
        counts={name: int(count) for name, count in counts.items() if str(count).isdigit()},
        live=case.get("live"),
        scope=case.get("scope"),
        notes=tuple(case.get("notes", ())),
        claim=_CONTROL_CHARACTER.sub("\ufffd", _claim(shown)),
        report=_CONTROL_CHARACTER.sub("\ufffd", "\n\n".join(filter(None, parts))),
        html_report=html_report,
    )


def _claim(case: Mapping[str, Any]) -> str:
    return "\n".join(filter(None, [case["found"], case.get("faults", {}).get("text")]))


def _describe(case: Mapping[str, Any]) -> list[str]:
    lines = [_claim(case)]
    if case.get("detail", "") not in case["found"]:
        lines.append(case["detail"])
    if "scope" in case:
        lines.append(f"scope: {case['scope']}")
    lines += [f"note: {note}" for note in case.get("notes", ())]
    for warning in case.get("warnings", ()):
        lines.append(f"warning: with another query plan, violated: {warning['property']}")
    return lines
