"""Adds up the judgments of many seeds, and describes them."""

import math
import statistics
from collections import Counter
from dataclasses import dataclass

from .grading import Grade, Judgment, Kind, Report, Verdict
from .parameters import Worker

# The names of the totals for which a limit can be set.
LIMITED = ["false passes", "false alarms", "inconclusive checks", "wrong rows", "open rows"]


@dataclass
class Score:
    """The result of one seed."""

    worker: Worker
    report: Report
    judgment: Judgment

    def __str__(self) -> str:
        judgment = self.judgment
        head = f"{self.worker.seed:<7}{self.worker.claim:10}{judgment.kind:9}{judgment.verdict:13}"
        lines = [f"{head}{self.report.cpu:6.1f} s"]
        if self.report.code is None:
            lines.append("The check has reached the limit on its CPU time.")
        for name, row in judgment.rows.items():
            if row.grade not in (Grade.RIGHT, Grade.HEDGED):
                label = f"WRONG ({row.grade})" if row.grade.is_wrong else row.grade
                right = " or ".join(sorted(row.right)) or "undecided"
                lines.append(f"{name}: {label}: reported {row.reported}; the oracle has {right}")
        return "\n         ".join(lines)


@dataclass
class Rate:
    count: int
    total: int

    def __str__(self) -> str:
        """Includes Wilson's 95% interval."""
        if not self.total:
            return "0 of 0"
        z = 1.96
        variance = self.count * (self.total - self.count) / self.total
        middle = (self.count + z**2 / 2) / (self.total + z**2)
        radius = z * math.sqrt(variance + z**2 / 4) / (self.total + z**2)
        interval = f"{max(middle - radius, 0):.1%} to {middle + radius:.1%}"
        return f"{self.count} of {self.total} = {self.count / self.total:.1%} ({interval})"


def rates(scores: list[Score]) -> dict[str, Rate]:
    """Returns each total by its name. The name of a kind of wrong row is indented."""
    judgments = [score.judgment for score in scores]
    verdicts = Counter(judgment.verdict for judgment in judgments)
    correct = sum(judgment.kind == Kind.CORRECT for judgment in judgments)
    grades = Counter(row.grade for judgment in judgments for row in judgment.rows.values())
    wrong = {grade: grades[grade] for grade in Grade if grade.is_wrong and grades[grade]}
    rows = grades.total()
    return {
        "false passes": Rate(verdicts[Verdict.FALSE_PASS], len(scores) - correct),
        "false alarms": Rate(verdicts[Verdict.FALSE_ALARM], correct),
        "inconclusive checks": Rate(verdicts[Verdict.INCONCLUSIVE], len(scores)),
        "wrong rows": Rate(sum(wrong.values()), rows),
        **{f"  {grade}": Rate(count, rows) for grade, count in wrong.items()},
        "open rows": Rate(grades[Grade.OPEN], rows),
        "true hedges": Rate(grades[Grade.HEDGED], rows),
        "ungraded rows": Rate(grades[Grade.UNGRADED], rows),
        "right rows": Rate(grades[Grade.RIGHT], rows),
    }


def describe(scores: list[Score]) -> str:
    lines = [f"{name:22}{rate}" for name, rate in rates(scores).items()]
    if cpu := [score.report.cpu for score in scores]:
        spread = f"median {statistics.median(cpu):.1f}, most {max(cpu):.1f}"
        lines.append(f"{'CPU seconds':22}{sum(cpu):.1f} for all checks ({spread})")
    return "\n".join(lines)


def exceeded_limits(scores: list[Score], limits: dict[str, int]) -> list[str]:
    """Returns a message for each total that is above its limit."""
    totals = rates(scores)
    return [
        f"The number of {name} is {totals[name].count}, and the limit is {limit}."
        for name, limit in limits.items()
        if totals[name].count > limit
    ]
