"""As much of PostgreSQL at READ COMMITTED as the generated workers need.

That is row locks, SKIP LOCKED, the recheck of a row after a wait, and advisory locks.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from .coroutines import Steps
from .sql import Execution, Insert, Scan, Values, parse

JOB_DEFAULTS = {"state": "ready", "attempts": 0, "owner": None, "slot": None, "locked_at": None}

# The time between finding rows and locking them, in which other sessions can change those rows.
LOCKING_SECONDS = 0.0002


@dataclass
class Row:
    """A version of a row is None if the row does not exist in it."""

    committed: Values | None = None
    # The version that only the holder sees.
    pending: Values | None = None
    # The session that has locked the row.
    holder: Session | None = None


class Change(NamedTuple):
    table: str
    old: Values | None
    new: Values | None


class Result(list[tuple[Any, ...]]):
    """Has one tuple for each row that a statement has returned or changed."""

    @property
    def rowcount(self) -> int:
        return len(self)

    def fetchone(self) -> tuple[Any, ...] | None:
        return self[0] if self else None

    def fetchall(self) -> list[tuple[Any, ...]]:
        return list(self)


@dataclass
class Database:
    clock: Callable[[], float]
    # Is called whenever locks may have been released, with the changes that were committed.
    on_release: Callable[[list[Change]], None]
    tables: dict[str, dict[object, Row]] = field(
        default_factory=lambda: {"job": {}, "worker": {}, "archive": {}}
    )
    # The key and the holder of each advisory lock. A session can hold a lock several times.
    advisory_locks: list[tuple[int, Session]] = field(default_factory=list)

    def job_states(self) -> dict[object, str]:
        jobs = self.tables["job"].items()
        return {job: row.committed["state"] for job, row in jobs if row.committed}


class Session:
    def __init__(self, database: Database) -> None:
        self.database = database
        self.is_open = True
        # The time of BEGIN, or None outside a transaction block.
        self.began: float | None = None
        # The table, the key and the row of each row lock.
        self.locked: list[tuple[str, object, Row]] = []
        # The `Execution.margin` of the last statement.
        self.margin = inf

    def execute(self, sql: str, parameters: list[Any]) -> Steps[Result | None]:
        """Returns None if the session has ended before the statement is complete."""
        self.margin = inf
        if not self.is_open:
            return None
        result = Result()
        match sql:
            case "BEGIN":
                self.began = self.database.clock()
            case "COMMIT" | "ROLLBACK":
                self.end_transaction(commits=sql == "COMMIT")
            case "SELECT pg_try_advisory_lock(%s::bigint)":
                result.append((self.try_advisory_lock(parameters[0]),))
            case "SELECT pg_advisory_unlock(%s::bigint)":
                result.append((self.advisory_unlock(parameters[0]),))
            case _:
                result = yield from self.run(parse(sql), parameters)
        return result if self.is_open else None

    def close(self) -> None:
        if self.is_open:
            self.is_open = False
            self.end_transaction(commits=False)
            locks = self.database.advisory_locks
            locks[:] = [(key, holder) for key, holder in locks if holder is not self]
            self.database.on_release([])

    def end_transaction(self, commits: bool) -> None:
        locked = self.locked
        self.locked = []
        self.began = None
        changes = []
        for table, key, row in locked:
            if commits and row.pending is not row.committed:
                changes.append(Change(table, row.committed, row.pending))
                row.committed = row.pending
            row.holder = None
            if row.committed is None:
                del self.database.tables[table][key]
        if locked:
            self.database.on_release(changes)

    def try_advisory_lock(self, key: int) -> bool:
        locks = self.database.advisory_locks
        if any(other == key and holder is not self for other, holder in locks):
            return False
        locks.append((key, self))
        return True

    def advisory_unlock(self, key: int) -> bool:
        is_held = (key, self) in self.database.advisory_locks
        if is_held:
            self.database.advisory_locks.remove((key, self))
        self.database.on_release([])
        return is_held

    def run(self, statement: Scan | Insert, parameters: list[Any]) -> Steps[Result]:
        now = self.database.clock() if self.began is None else self.began
        execution = Execution(float(now), parameters)
        if isinstance(statement, Insert):
            result = yield from self.insert(statement, execution)
        else:
            for query in statement.subqueries:
                rows = yield from self.scan(query, execution)
                execution.sets.append({row[0] for row in rows})
            result = yield from self.scan(statement, execution)
        self.margin = execution.margin
        if self.began is None and self.is_open:
            self.end_transaction(commits=True)
        return result

    def visible(self, row: Row) -> Values | None:
        return row.pending if row.holder is self else row.committed

    def is_blocked_by(self, row: Row) -> bool:
        return row.holder is not None and row.holder is not self

    def lock(self, table: str, key: object, row: Row) -> None:
        if row.holder is not self:
            row.holder = self
            row.pending = row.committed
            self.locked.append((table, key, row))

    def insert(self, statement: Insert, execution: Execution) -> Steps[Result]:
        table = self.database.tables[statement.table]
        values = statement.values({}, execution)
        if statement.table == "job":
            values = {**JOB_DEFAULTS, "run_at": execution.now, **values}
        # The archive has no primary key.
        key = values.get("id") or object()
        while self.is_open and key in table and self.is_blocked_by(table[key]):
            yield None
        if self.is_open:
            row = table.setdefault(key, Row())
            self.lock(statement.table, key, row)
            if row.pending is None:
                row.pending = values
            elif statement.on_conflict:
                row.pending = statement.on_conflict(row.pending, execution)
            else:
                raise ValueError(f"the oracle does not model a duplicate key in {statement.table}")
        return Result([()])

    def scan(self, statement: Scan, execution: Execution) -> Steps[Result]:
        found = [
            (key, row, values)
            for key, row in self.database.tables[statement.table].items()
            if (values := self.visible(row)) and statement.where(values, execution)
        ]
        if found and statement.locks:
            yield LOCKING_SECONDS
        result = Result()
        for key, row, values in reversed(found) if statement.is_descending else found:
            if len(result) == statement.limit:
                break
            if statement.locks:
                while self.is_open and not statement.skips_locked and self.is_blocked_by(row):
                    yield None
                if not self.is_open:
                    break
                latest = self.visible(row)
                if self.is_blocked_by(row) or not latest or not statement.where(latest, execution):
                    continue
                self.lock(statement.table, key, row)
                values = latest
            if statement.change:
                row.pending = statement.change(values, execution)
                values = row.pending or values
            result.append(tuple(values[column] for column in statement.columns))
        return result
