"""The rows of the table. Each is a feature, used through one interface on inputs of two sizes."""

import json
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import inputs
from inputs import Shape
from interfaces import HERE, INTERFACES, Invocation, check_claim, rust_test

# The large input of a cell is this many times its small one.
GROWTH = 10

# The order that the preparation of a trial has saved is moved to this file.
SAVED_ORDER = "order.schedule"

# The options of each feature that a check of a race adds, and a pattern that shows its success in
# the output.
FEATURES = {
    "confirm": (["--confirm"], r'confirmed on \w|"verdict":"confirmed"'),
    "fixes": (["--fixes=always"], r"Checked: this race is gone"),
    "html": (["--html={directory}/report.html"], ""),
    "replay": (["--write-schedules={directory}/saved"], "only the saved order was run"),
}


@dataclass(frozen=True)
class Trial:
    """What a cell runs for one size and executable, and the result that it expects."""

    invocation: Invocation
    # The verdict of each case or replay. If it is `None`, the exit code must be 0 instead.
    verdict: str | None
    # The number of those verdicts.
    cases: int = 1
    # A regular expression that must match a part of the output.
    evidence: str = ""
    # A file that the command must write.
    output: str | None = None
    # A check that runs first, and is not measured. It saves the order that a replay needs.
    preparation: Invocation | None = None
    # The options of `rowlock serve` and the command with which the program runs without a check.
    bare: tuple[list[str], list[str]] | None = None


@dataclass(frozen=True)
class Cell:
    feature: str
    interface: str
    # A value of `--on`.
    database: str
    # The field of `Shape` that grows, and its small value.
    dimension: str
    small: int
    # Writes the input into a directory, and returns the trial for an executable.
    build: Callable[[Cell, Shape, str, Path], Trial]
    # What is checked, such as `scenario`.
    subject: str

    @property
    def name(self) -> str:
        return "/".join([self.feature, self.interface, self.subject, self.database, self.dimension])

    @property
    def sizes(self) -> tuple[int, int]:
        return self.small, GROWTH * self.small

    @property
    def is_simulated(self) -> bool:
        return self.database.startswith("sim:")

    @property
    def has_race(self) -> bool:
        return self.feature in FEATURES

    @property
    def has_more_orders(self) -> bool:
        """Returns whether the number of orders grows with the input.

        A delay can follow each statement of a program, and MySQL can pause short.py at each row.
        """
        return self.build is lease or (self.build is program and self.dimension == "statements")

    def options(self, directory: Path) -> list[str]:
        """Returns the options of a check. They make it independent of the number of cores."""
        options = ["--timings", "--threads=1", "--jobs=1"]
        if self.feature != "fixes":
            options.append("--fixes=never")
        if not self.is_simulated:
            options.append(f"--on={self.database}")
        elif self.feature != "confirm":
            options.append("--real-server=never")
        if self.has_race:
            options += [each.format(directory=directory) for each in FEATURES[self.feature][0]]
        return options

    def trial(self, size: int, rowlock: str, directory: Path) -> Trial:
        return self.build(self, Shape(**{self.dimension: size}), rowlock, directory)

    def expecting(self, invocation: Invocation) -> Trial:
        """Returns the trial of a check in which two processes claim one job."""
        if not self.has_race:
            return Trial(invocation, "holds")
        output = "report.html" if self.feature == "html" else None
        return Trial(invocation, "violated", evidence=FEATURES[self.feature][1], output=output)


def scenario(cell: Cell, shape: Shape, rowlock: str, directory: Path) -> Trial:
    """Checks scenario files, or replays the counterexample of one."""
    dialect = cell.database.removeprefix("sim:")
    path = inputs.write_scenarios(shape, dialect, directory, has_race=cell.has_race)
    check = [rowlock, "check", "--format=json", str(path)]
    if cell.feature != "replay":
        return replace(
            cell.expecting(Invocation(check + cell.options(directory))), cases=shape.files
        )
    save = check + replace(cell, database=f"sim:{dialect}").options(directory)
    replay = [rowlock, "replay", "--format=json", f"--on={cell.database}", SAVED_ORDER]
    return Trial(Invocation(replay), "confirmed", preparation=Invocation(save))


def program(cell: Cell, shape: Shape, rowlock: str, directory: Path) -> Trial:
    """Checks a program that claims one job and exits, or replays the counterexample of that."""
    check = check_claim(
        cell.interface,
        rowlock,
        inputs.write_setup(shape, directory),
        cell.options(directory),
        statements=shape.statements,
        has_race=cell.has_race,
    )
    if cell.feature != "replay":
        return cell.expecting(check)
    variables = check.variables | {"ROWLOCK_REPLAY": str(directory / SAVED_ORDER)}
    replay = replace(check, variables=variables)
    return replace(cell.expecting(replay), preparation=check)


def lease(cell: Cell, shape: Shape, rowlock: str, directory: Path) -> Trial:
    """Checks short.py, whose table also has jobs that were finished long ago."""
    rows = ", ".join(f"({-job}, 0, '2020-01-01', 1)" for job in range(shape.rows))
    setup = directory / "lease.sql"
    setup.write_text(f"{(HERE / 'lease.sql').read_text()}INSERT INTO job VALUES {rows};\n")
    database = [f"--on={cell.database}", f"--setup={setup}"]
    command = [sys.executable, str(HERE / "short.py")]
    never = "--never=SELECT id FROM job WHERE completions > 1"
    run = [
        rowlock,
        "run",
        "--format=json",
        *cell.options(directory),
        *database,
        "--faults=none",
        never,
    ]
    return Trial(Invocation([*run, "--", *command]), "holds", bare=(database, command))


def worker(cell: Cell, shape: Shape, rowlock: str, directory: Path) -> Trial:
    """Checks workers that never exit. A small budget cannot pay for faults, so there are none."""
    options = [*cell.options(directory), f"--budget={shape.steps or 1_000}"]
    if cell.interface == "cargo":
        bare = ([f"--setup={HERE / 'one_job.sql'}"], rust_test("bare"))
        check = json.dumps({"options": ["--max-states=700", *options]})
        return Trial(Invocation(rust_test("worker"), {"CHECK": check}), "no-violation", bare=bare)
    setup = directory / "queue.sql"
    setup.write_text((HERE / "queue.sql").read_text() + inputs.extras(shape))
    command = {
        "python-worker": [sys.executable, str(HERE / "threads.py"), str(shape.threads)],
        "node-worker": ["node", str(HERE / "worker.cjs")],
    }[cell.subject]
    options += [
        f"--setup={setup}",
        "--enqueue=INSERT INTO job (id) VALUES ({n})",
        "--at-end=SELECT id FROM job WHERE runs <> 1",
        "--faults=none",
    ]
    run = [rowlock, "run", "--format=json", *options, "--", *command]
    bare = ([f"--setup={setup}"], command)
    return Trial(Invocation(run), "no-violation", bare=bare if cell.is_simulated else None)


def served(cell: Cell, shape: Shape, rowlock: str, directory: Path) -> Trial:
    """Loads a setup into `rowlock serve`, and runs a client if the shape has statements."""
    setup = inputs.write_setup(shape, directory)
    client = [sys.executable, str(HERE / "client.py"), str(shape.statements)]
    serve = [rowlock, "serve", f"--on={cell.database}", f"--setup={setup}", "--"]
    return Trial(Invocation(serve + (client if shape.statements else ["true"])), None)


def scenarios(feature: str, database: str, **sizes: int) -> list[Cell]:
    return [
        Cell(feature, "command", database, dimension, small, scenario, "scenario")
        for dimension, small in sizes.items()
    ]


def programs(feature: str, interfaces: tuple[str, ...], **sizes: int) -> list[Cell]:
    return [
        Cell(feature, interface, "sim:postgres", dimension, small, program, "claim")
        for dimension, small in sizes.items()
        for interface in interfaces
    ]


def servers(feature: str, database: str, **sizes: int) -> list[Cell]:
    return [
        Cell(feature, "command", database, dimension, small, served, "server")
        for dimension, small in sizes.items()
    ]


CELLS = [
    *scenarios("check", "sim:postgres", rows=1_000, tables=50, statements=90, files=20),
    *scenarios("check", "sim:mysql", rows=1_000, tables=50, statements=90),
    *scenarios("check", "sim:sqlite", rows=1_000, tables=50),
    *programs("run", INTERFACES, rows=1_000),
    *programs("run", ("command",), statements=5),
    Cell("run", "command", "postgres", "rows", 1_000, program, "claim"),
    Cell("run", "command", "sim:mysql", "rows", 2, lease, "lease"),
    Cell("run", "command", "sim:postgres", "threads", 3, worker, "python-worker"),
    Cell("run", "command", "sim:postgres", "steps", 1_000, worker, "node-worker"),
    Cell("run", "cargo", "sim:postgres", "steps", 1_000, worker, "worker"),
    Cell("run", "command", "postgres", "steps", 400, worker, "node-worker"),
    Cell("run", "command", "postgres", "tables", 20, worker, "node-worker"),
    *scenarios("replay", "sim:postgres", statements=90),
    *scenarios("replay", "postgres", statements=90),
    *programs("replay", INTERFACES, rows=1_000),
    *scenarios("confirm", "sim:postgres", statements=90),
    *scenarios("confirm", "sim:sqlite", statements=90),
    *programs("confirm", INTERFACES, rows=1_000),
    *scenarios("fixes", "sim:postgres", rows=300, tables=20, statements=90),
    *scenarios("fixes", "sim:mysql", rows=20),
    *programs("fixes", INTERFACES, rows=300),
    *scenarios("html", "sim:postgres", rows=1_000, statements=90, files=10),
    *scenarios("html", "sim:mysql", rows=1_000),
    *programs("html", INTERFACES, rows=1_000),
    *servers("serve", "sim:postgres", statements=500),
    *servers("serve", "sim:mysql", statements=500),
    *servers("setup", "sim:postgres", inserts=1_000, copied=2_000, migrations=50),
    *servers("setup", "sim:mysql", inserts=1_000, migrations=50),
    *programs("setup", INTERFACES, tables=30),
]
