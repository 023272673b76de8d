"""Removes a guard from source code, and decides from two reports whether a scan has noticed."""

from dataclasses import dataclass
from enum import Enum
from typing import Any

Object = dict[str, Any]


@dataclass(frozen=True)
class Guard:
    """An entry of guards.toml. README.md describes the fields."""

    package: str
    file: str
    line: int
    old: str
    new: str
    guarded: list[int]
    tests: list[str]
    helper: str = ""
    expected: str = "race"
    group: str = "initial"

    @property
    def name(self) -> str:
        return f"{self.package}/{self.file}:{self.line}"

    def is_named(self, name: str) -> bool:
        """Returns whether `name` is the end of the guard's name, such as `models.py:63`."""
        return f"/{self.name}".endswith(f"/{name}")

    def remove_from(self, source: str) -> str:
        """Returns the text of the guard's file without the guard. Each line keeps its number.

        Raises `ValueError` unless the guard occurs exactly once on its line.
        """
        lines = source.split("\n")
        if self.line > len(lines) or lines[self.line - 1].count(self.old) != 1:
            raise ValueError(f"line {self.line} must contain `{self.old}` exactly once")
        lines[self.line - 1] = lines[self.line - 1].replace(self.old, self.new)
        if self.helper:
            lines.append(f"import {self.helper}\n")
        return "\n".join(lines)


class Outcome(Enum):
    """The result for one guard, with the words that are printed for it."""

    RIGHT_LINE = "found, right line"
    FOUND = "found, not at its line"
    OLD_LINE = "new race at an old line"
    NOTHING_NEW = "missed, no new finding"
    NO_FINDING = "missed, no finding"
    FAILED = "not scanned"


def findings(report: list[Object]) -> list[Object]:
    """Returns the errors among the objects of a JSON report."""
    return [each for each in report if each["type"] == "finding" and each["level"] == "error"]


def repeats(finding: Object, old: Object) -> bool:
    """Returns whether a finding has the rule and line of an old one, or only its symptoms.

    An edit can move the blame for an old race to the edited line, so a new line proves nothing.
    """
    if finding.get("location") and all(finding[k] == old.get(k) for k in ("rule", "location")):
        return True
    return (
        finding["kind"] == old["kind"]
        and set(finding["subjects"]) <= set(old["subjects"])
        and all(has_route(old, route) for route in finding["routes"])
    )


def has_route(finding: Object, route: str) -> bool:
    """Returns whether a route takes part in any race that shows a finding."""
    # The report gives the other races only by their names, such as `POST /a with POST /b`.
    return any(f" {route} " in f" {name} " for name in finding["routes"] + finding["other_routes"])


def blames(finding: Object, guard: Guard) -> bool:
    """Returns whether a check or an act of a finding, or the call that leads to it, is guarded."""
    first, last = guard.guarded
    steps = [blame[role] for blame in finding.get("blame", []) for role in ("check", "act")]
    places = [step[key] for step in steps for key in ("location", "caller") if step.get(key)]
    return any(place["file"] == guard.file and first <= place["line"] <= last for place in places)


def score(guard: Guard, edited: list[Object], unchanged: list[Object]) -> Outcome:
    """Compares the report of a package without the guard with that of the unchanged package."""
    if not findings(edited):
        return Outcome.NO_FINDING
    known = findings(unchanged)
    new = [each for each in findings(edited) if not any(repeats(each, old) for old in known)]
    if any(blames(finding, guard) for finding in new):
        return Outcome.RIGHT_LINE
    if new:
        return Outcome.FOUND
    # A report has one finding for each rule and line, so an old finding can absorb a new race.
    at_guard = [finding for finding in findings(edited) if blames(finding, guard)]
    routes = [name for each in at_guard for name in each["routes"] + each["other_routes"]]
    single = (name for name in routes if len(name.split()) == 2)
    is_new = any(not any(has_route(old, route) for old in known) for route in single)
    return Outcome.OLD_LINE if is_new else Outcome.NOTHING_NEW


def totals(results: list[tuple[Guard, Outcome]]) -> list[str]:
    """Returns a line for each group. The guards that prevent no race have a line of their own."""
    groups: dict[str, list[Outcome]] = {}
    for guard, outcome in results:
        title = f"{guard.group} guards" if guard.expected == "race" else "guards without a race"
        groups.setdefault(title, []).append(outcome)
    lines = []
    for title, outcomes in groups.items():
        right = outcomes.count(Outcome.RIGHT_LINE)
        found = right + outcomes.count(Outcome.FOUND)
        lines.append(f"{title}: {found} of {len(outcomes)} found, {right} with the right line")
        if absorbed := outcomes.count(Outcome.OLD_LINE):
            lines[-1] += f"; {absorbed} more with a new race at the line of an old finding"
    return lines
