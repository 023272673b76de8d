"""Generates the schemas and the scenarios of the benchmark."""

import itertools
import json
from dataclasses import dataclass
from pathlib import Path

# The number of rows in one `INSERT`, unless the shape asks for a statement for each row.
ROWS_PER_INSERT = 1_000

FIND = "SELECT id FROM job WHERE runs = 0"
NEVER = "SELECT id FROM job WHERE id = 0 AND runs > 1"


@dataclass(frozen=True)
class Shape:
    """The size of an input, in which two processes compete for one job. A cell varies one field."""

    # The finished jobs in the table, besides the new one.
    rows: int = 0
    # Like `rows`, but with one statement for each, as in `pg_dump --inserts`.
    inserts: int = 0
    # Like `rows`, but in a `COPY` statement, as in the default format of `pg_dump`.
    copied: int = 0
    # The tables that no process uses.
    tables: int = 0
    # Like `tables`, but each is created and then altered in a directory of migrations.
    migrations: int = 0
    # The queries that a process sends before it looks for the job.
    statements: int = 0
    # The number of scenario files.
    files: int = 1
    # The budget of a check of workers.
    steps: int = 0
    # The idle threads of a worker.
    threads: int = 0


def other_table(number: int) -> str:
    """Returns the definition of a table with an index, a unique column and a foreign key."""
    parent = f"other{number // 2}" if number > 1 else "setting"
    return (
        f"CREATE TABLE other{number} (id int PRIMARY KEY, name varchar(40) UNIQUE, parent int,"
        f" FOREIGN KEY (parent) REFERENCES {parent} (id));\n"
        f"CREATE INDEX other{number}_parent ON other{number} (parent);\n"
    )


def extras(shape: Shape) -> str:
    """Returns the SQL that creates all tables but that of the jobs."""
    return (
        "CREATE TABLE setting (id int PRIMARY KEY, amount int);\n"
        "INSERT INTO setting VALUES (1, 10), (2, 20), (3, 30);\n"
    ) + "".join(other_table(number + 1) for number in range(shape.tables))


def schema(shape: Shape) -> str:
    """Returns the SQL that creates the tables and rows of `shape`, apart from its migrations."""
    sql = [
        "CREATE TABLE job (id int PRIMARY KEY, name varchar(20) UNIQUE, runs int);\n",
        "INSERT INTO job VALUES (0, 'new', 0);\n",
        extras(shape),
    ]
    rows = (f"({job}, 'job {job}', 1)" for job in range(1, shape.rows + shape.inserts + 1))
    for batch in itertools.batched(rows, 1 if shape.inserts else ROWS_PER_INSERT, strict=False):
        sql.append(f"INSERT INTO job VALUES {', '.join(batch)};\n")
    if shape.copied:
        lines = "".join(f"{job}\tjob {job}\t1\n" for job in range(1, shape.copied + 1))
        sql.append(f"COPY job (id, name, runs) FROM stdin;\n{lines}\\.\n")
    return "".join(sql)


def write_setup(shape: Shape, directory: Path) -> Path:
    """Writes the file or the directory that `--setup` needs for `shape`, and returns its path."""
    if not shape.migrations:
        path = directory / "schema.sql"
        path.write_text(schema(shape))
        return path
    path = directory / "migrations"
    path.mkdir(exist_ok=True)
    (path / "00000_jobs.sql").write_text(schema(shape))
    for number in range(1, shape.migrations + 1):
        change = f"ALTER TABLE other{max(1, number // 2)} ADD COLUMN note{number} varchar(40);\n"
        (path / f"{number:05}_other.sql").write_text(other_table(number) + change)
    return path


def scenario(shape: Shape, database: str, *, has_race: bool) -> str:
    """Returns a scenario in which two workers claim the job. With the race, both can succeed."""
    reads = (f"SELECT amount FROM setting WHERE id = {n % 3 + 1}" for n in range(shape.statements))
    claim = "UPDATE job SET runs = runs + 1 WHERE id = :find.id"
    if not has_race:
        claim += " AND runs = 0"
    steps = f"""
  {{ name = "find", sql = "{FIND}" }},
  {{ when = "find.rows > 0", sql = "{claim}" }},
"""
    # Only one process sends the queries, or else the number of states would grow quadratically.
    first_steps = "".join(f'\n  {{ sql = "{sql}" }},' for sql in reads) + steps
    processes = [("worker", 1, first_steps), ("rival", 1, steps)]
    if not shape.statements:
        processes = [("worker", 2, steps)]
    sections = "".join(
        f'[[process]]\nname = "{name}"\ncount = {count}\nstep = [{text}]\n\n'
        for name, count, text in processes
    )
    return f"""title = "two workers claim one job"
databases = ["{database}"]
setup = {json.dumps(schema(shape))}

{sections}[[never]]
name = "twice"
sql = "{NEVER}"
"""


def write_scenarios(shape: Shape, database: str, directory: Path, *, has_race: bool) -> Path:
    """Writes the scenario files of `shape`. Returns the only file, or else their directory."""
    path = directory / "scenarios"
    path.mkdir(exist_ok=True)
    for number in range(shape.files):
        (path / f"claim{number}.toml").write_text(scenario(shape, database, has_race=has_race))
    return path if shape.files > 1 else path / "claim0.toml"
