"""Turns the measurements of a cell into a row of the table."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from cells import CELLS, Cell
from trials import TIMEOUT, Measurement

# The large input may cost at most this many times the time and the memory of the small one.
RATIO_MAX = 15

NAME_WIDTH = max(len(cell.name) for cell in CELLS)


@dataclass(frozen=True)
class Cost:
    """The medians of the repetitions with one executable and one size."""

    cpu_seconds: float
    megabytes: float
    problem: str | None
    details: dict[str, float]

    @staticmethod
    def of(measurements: Sequence[Measurement]) -> Cost:
        return Cost(
            statistics.median(each.usage.cpu_seconds for each in measurements),
            statistics.median(each.usage.peak_bytes for each in measurements) / 1e6,
            next((each.problem for each in measurements if each.problem), None),
            {
                name: statistics.median_low(each.details.get(name, 0) for each in measurements)
                for name in measurements[0].details
            },
        )


def ratios(cost: Cost, base: Cost) -> tuple[float, float]:
    """Returns the ratios of time and memory. A short command can end before any sample."""
    return cost.cpu_seconds / base.cpu_seconds, cost.megabytes / max(base.megabytes, 0.1)


def complaint(cell: Cell, small: Cost, large: Cost) -> str | None:
    """Returns why a cell has failed, or `None` if it has passed."""
    if problem := small.problem or large.problem:
        return problem
    if max(ratios(large, small)) > RATIO_MAX and not cell.has_more_orders:
        return "grows too fast"
    return None


def line(name: str, columns: Sequence[str], remark: str = "") -> str:
    return f"{name:<{NAME_WIDTH}}{''.join(f'{text:>8}' for text in columns)}  {remark}".rstrip()


def heading(*, is_comparison: bool) -> str:
    columns = ["size", "CPU s", "10x", "ratio", "MB", "10x", "ratio"]
    return line("cell", columns + (["CPU/old", "MB/old"] if is_comparison else []))


def row(cell: Cell, small: Cost, large: Cost, old: Cost | None) -> str:
    """Returns the line of a cell. `old` is the cost of its large input with the old executable."""
    # After a timeout, the true figures are greater.
    more = ">" if large.problem == TIMEOUT else ""
    time_ratio, memory_ratio = ratios(large, small)
    columns = [str(cell.small)]
    columns += [
        f"{small.cpu_seconds:.2f}",
        f"{more}{large.cpu_seconds:.2f}",
        f"{more}{time_ratio:.1f}",
    ]
    columns += [
        f"{small.megabytes:.0f}",
        f"{more}{large.megabytes:.0f}",
        f"{more}{memory_ratio:.1f}",
    ]
    remarks = [complaint(cell, small, large), "more orders" if cell.has_more_orders else None]
    if old:
        less = "<" if old.problem == TIMEOUT else ""
        is_comparable = not large.problem and old.problem in (None, TIMEOUT)
        columns += [f"{less}{each:.2f}" if is_comparable else "-" for each in ratios(large, old)]
        remarks.append(old.problem and f"old: {old.problem}")
    return line(cell.name, columns, "; ".join(filter(None, remarks)))


def details(label: str, cost: Cost) -> str:
    figures = (f"{name} {round(value, 1)}" for name, value in cost.details.items())
    return f"  {label}: {', '.join(figures)}"
