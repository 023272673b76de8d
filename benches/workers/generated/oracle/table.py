"""Chooses the runs for each row of a worker's table, and counts their outcomes."""

from typing import TypedDict

from ..parameters import Worker
from ..program import source
from .coroutines import translate
from .fault import Points
from .trial import Trial
from .world import World

# The number of runs for each row.
RUNS = {
    "none": 400,
    "delay": 200,
    "crash": 200,
    "drop": 200,
    "kill": 200,
    "outage": 200,
    "shutdown": 200,
    "error": 80,
}
ROWS = list(RUNS)

# A row that is in doubt gets this many times its usual runs.
DEEPER = 5

# Only this many runs without a fault collect the points at which the faults are aimed.
SURVEY_RUNS = 80

# A row gets fewer runs if they would take more steps than this on average.
MEAN_STEPS_MAX = 600


class Entry(TypedDict):
    runs: int
    # For each outcome, the number of runs that had it, and the first of them, such as `kill 12`.
    outcomes: dict[str, tuple[int, str]]


type Table = dict[str, Entry]


class Sampler:
    """Fills a table. The row `none` must be sampled first, because it finds the points."""

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.code = translate(source(worker))
        self.points: Points = {}
        self.table: Table = {row: {"runs": 0, "outcomes": {}} for row in ROWS}

    def world(self, row: str, number: int) -> World:
        is_after_survey = row == "none" and number >= SURVEY_RUNS
        return World(self.worker, self.code, row, number, {} if is_after_survey else self.points)

    def fails_without_fault(self) -> bool:
        outcomes = self.table["none"]["outcomes"]
        return any(outcomes[name][0] > 4 for name in ("TWICE", "NEVER") if name in outcomes)

    def sample(self, row: str, runs: int) -> None:
        least_runs = SURVEY_RUNS if row == "none" else runs / 10
        steps = 0
        for number in range(runs):
            if number >= least_runs and self.fails_without_fault():
                break
            if number > runs / 5 and steps > MEAN_STEPS_MAX * runs:
                break
            world = self.world(row, number)
            outcomes = Trial(world).run()
            steps += world.steps
            # A run in which no worker has reached the aim is a run without a fault.
            entry = self.table[row if world.fault.has_struck else "none"]
            entry["runs"] += 1
            for outcome in sorted(outcomes):
                count, witness = entry["outcomes"].get(outcome, (0, f"{row} {number}"))
                entry["outcomes"][outcome] = (count + 1, witness)


def true_table(worker: Worker) -> Table:
    sampler = Sampler(worker)
    for row, runs in RUNS.items():
        sampler.sample(row, runs)
    table = sampler.table
    # `TWICE` after a fault may be a rare repetition that needs no fault.
    repeating = [row for row, entry in table.items() if "TWICE" in entry["outcomes"]]
    if repeating and "none" not in repeating:
        table["none"] = deeper_row(worker, "none")
    return table


def deeper_row(worker: Worker, row: str) -> Entry:
    sampler = Sampler(worker)
    if row != "none":
        sampler.sample("none", SURVEY_RUNS)
    sampler.sample(row, DEEPER * RUNS[row])
    return sampler.table[row]


def trace(worker: Worker, row: str, number: int, is_deeper: bool) -> set[str]:
    """Prints the steps of a run of `true_table` or of `deeper_row`, and returns its outcomes."""
    sampler = Sampler(worker)
    if is_deeper:
        # This survey ends early if its runs are long, so it may find fewer points.
        sampler.sample("none", SURVEY_RUNS)
    else:
        for earlier in range(SURVEY_RUNS):
            Trial(sampler.world("none", earlier)).run()
    world = sampler.world(row, number)
    world.is_traced = True
    return Trial(world).run()


def describe(row: str, entry: Entry) -> str:
    outcomes = entry["outcomes"].items()
    counts = "; ".join(f"{name}: {count} ({witness})" for name, (count, witness) in outcomes)
    return f"{row:9}{entry['runs']:5} runs  {counts}"
