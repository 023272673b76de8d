"""Generates a pair of small programs from a seed.

The programs read and write two tables, branch on the results, and retry transactions. Each ends by
storing its results in the table `result`, so that a different reply gives a different outcome.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass

FAMILIES = [
    ("plain", "postgres"),
    ("timeouts", "postgres"),
    ("plain", "mysql"),
    ("tasks", "postgres"),
    ("sleeps", "postgres"),
    ("plain", "sqlite"),
    ("leases", "postgres"),
    ("crashes", "postgres"),
    ("server", "postgres"),
    ("timeouts", "mysql"),
    ("idle", "postgres"),
    ("kills", "postgres"),
    ("plain", "postgres"),
    ("tasks", "mysql"),
    ("drops", "postgres"),
    ("sleeps", "mysql"),
    ("pooler", "postgres"),
    ("timeouts", "postgres"),
    ("crashes", "sqlite"),
    ("plain", "postgres"),
    ("plain", "mysql"),
    ("tasks", "postgres"),
    ("server", "postgres"),
    ("crashes", "mysql"),
    ("idle", "mysql"),
]
"""The seeds take turns with these combinations of a family of programs and a database.

"An independent oracle for programs" in docs/internals/soundness.md describes the families.
"""

FAULTS = {"crashes": "crash", "kills": "kill", "drops": "drop"}
"""The families that have a fault, each with the name of that fault in ``--faults``."""

INITIAL_ROWS = (
    "INSERT INTO t VALUES (1, 0, NULL, '1999-01-01', 0), (2, 1, NULL, '1999-01-01', 0)",
    "INSERT INTO u VALUES (1, 0)",
)


def schema(database: str) -> list[str]:
    """Returns the statements that create the tables."""
    time = "timestamptz" if database == "postgres" else "text"
    return [
        f"CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL, owner text, expiry {time}, "
        "epoch double precision)",
        "CREATE TABLE u (k int PRIMARY KEY, v int NOT NULL)",
        "CREATE TABLE result (line text)",
    ]


@dataclass(frozen=True)
class Pair:
    """Two processes, and the circumstances in which they run."""

    seed: int
    family: str
    database: str
    sources: tuple[str, ...]
    """The source of each program. If there is only one, both processes run it."""
    driver: str
    has_event_loop: bool
    is_wal: bool
    """Whether SQLite uses a write-ahead log instead of a rollback journal."""
    lease_seconds: tuple[int, ...]
    """The lengths of the leases. The programs read the clock only if there are any."""
    connections: int
    """The number of connections that a program may use."""


def family_of(seed: int) -> tuple[str, str]:
    """Returns the family and the database of the pair with this seed."""
    return FAMILIES[seed % len(FAMILIES)]


def start_of(seed: int) -> str:
    """Returns how Rowlock starts the programs of this seed: as a `command`, or as a `fork`."""
    # The number of families is odd, so each family has a command at every fourth turn.
    return "command" if seed % 4 == 1 else "fork"


def candidates(seed: int) -> Iterator[Pair]:
    """Yields the endless sequence of pairs that belongs to a seed."""
    chance = random.Random(seed)
    while True:
        yield _generate(seed, chance)


def _generate(seed: int, chance: random.Random) -> Pair:
    family, database = family_of(seed)
    writer = _Writer(chance, family, database)
    has_copies = family not in ("tasks", "idle") and chance.random() < 0.35
    sources = tuple(writer.program(name) for name in ("a" if has_copies else "ab"))
    has_event_loop = family in ("idle", "timeouts", "tasks")
    if database != "postgres":
        driver = {"mysql": "pymysql", "sqlite": "sqlite3"}[database]
    else:
        driver = "psycopg2" if has_event_loop else chance.choice(["psycopg2", "psycopg"])
    return Pair(
        seed=seed,
        family=family,
        database=database,
        sources=sources,
        driver=driver,
        has_event_loop=has_event_loop,
        is_wal=chance.random() < 0.5,
        lease_seconds=tuple(sorted(writer.lease_seconds)),
        connections=2 if any("on=1" in source for source in sources) else 1,
    )


_NOTE_ERROR = 'db.note_event("error")'


def _indent(lines: list[str]) -> list[str]:
    return ["    " + line for line in lines]


class _Writer:
    """Writes the programs of one pair."""

    def __init__(self, chance: random.Random, family: str, database: str) -> None:
        self._chance = chance
        self._pick = chance.choice
        self._family = family
        self._database = database
        self._clock = self._pick(["server", "server", "client", "epoch", "mixed"])
        self._lock_connection = self._pick([0, 1]) if family in ("kills", "drops") else 0
        # InnoDB continues a statement as soon as it has its lock, and the enumeration cannot delay
        # that. So no program for MySQL may see the difference. NOWAIT and SKIP LOCKED could, if the
        # statement commits by itself. Such a pair therefore has every statement in a transaction.
        self._has_only_transactions = (
            database == "mysql" and family in ("plain", "crashes") and chance.random() < 0.3
        )
        # Two statements that wait for the same gap of an index continue in an unpredictable order.
        self._has_inserts = database != "mysql" or family not in ("tasks", "timeouts")
        self.lease_seconds: set[int] = set()
        self._connection = 0
        self._isolation = ""
        self._timeouts_left = 0
        self._retries_elsewhere = False

    def program(self, name: str) -> str:
        """Returns the source of a program. `name` identifies its row in the table `result`."""
        body = ["x = y = late = 0"]
        if self._family == "tasks" and name == "a":
            body += self._two_tasks()
        elif self._family == "idle":
            body += self._late_work(name)
        elif self._family == "timeouts":
            body += self._impatient_work(name)
        elif self._database == "sqlite":
            # Rowlock runs both programs again for each order of their transactions.
            body += self._block(2 if name == "a" or self._family == "plain" else 1)
        elif self._family == "plain":
            body += self._block(self._chance.randint(2, 4))
        elif self._family == "tasks":
            body += self._block(1)
        elif self._family in ("leases", "kills", "drops", "sleeps", "server"):
            body += self._block(2)
        else:
            body += self._block(self._chance.randint(2, 3))
        body.append(f'await db.finish("{name}")')
        return "\n".join(["async def main(db):", *_indent(body), ""])

    def _happens(self, probability: float) -> bool:
        return self._chance.random() < probability

    def _two_tasks(self) -> list[str]:
        """Returns code that starts a second task, often inside a transaction of the first."""
        self._connection = 1
        second = ["nonlocal x, y", *self._block(self._chance.randint(2, 3))]
        self._connection = 0
        lines = ["async def second():", *_indent(second)]
        if self._happens(0.5):
            first = ["task = db.spawn(second())", *self._block(self._chance.randint(1, 2))]
            return [*lines, *first, "await task"]
        transaction = self._transaction(1, 1, last_line="task = db.spawn(second())")
        return [*lines, "task = None", *transaction, "if task:", "    await task"]

    def _late_work(self, name: str) -> list[str]:
        lines = []
        if name == "a":
            lines.append(f"db.start_idle_timer({self._pick([0.1, 0.25, 0.25, 1])})")
        if self._happens(0.8 if name == "a" else 0.4):
            lines.append(f"await db.sleep({self._pick([3, 75, 75])})")
        return lines + self._block(1 if name == "a" else 2)

    def _impatient_work(self, name: str) -> list[str]:
        self._timeouts_left = 1 if name == "a" else self._pick([0, 0, 1])
        # A retry on the second connection could wait forever for a transaction that a timeout has
        # left open on the first, so a program has only one of the two.
        self._retries_elsewhere = self._happens(0.3)
        lines = ["await db.sleep(7)"] if name == "b" and self._happens(0.3) else []
        lines += self._block(2)
        if not self._retries_elsewhere:
            lines.append('await db.attempt("ROLLBACK")')
        return lines

    def _block(self, size: int, in_transaction: bool = False) -> list[str]:
        """Returns code with about `size` statements, not counting those like BEGIN."""
        lines = []
        while size > 0:
            part = self._chance.randint(1, size)
            wants_transaction = self._has_only_transactions or (size > 1 and self._happens(0.35))
            if lines and self._happens(0.25):
                lines += self._branch(part, in_transaction)
            elif wants_transaction and not in_transaction and not self._retries_elsewhere:
                part = max(part, min(size, 2))
                lines += self._transaction(part, self._pick([1, 1, 2]))
            else:
                part = 1
                lines += self._sleep()
                lines += [self._statement()] if in_transaction else self._guarded_statement()
            size -= part
        return lines

    def _branch(self, size: int, in_transaction: bool) -> list[str]:
        condition = f"{self._variable()} {self._pick(['== 0', '> 0', '== 1', '< 2'])}"
        if self._family == "timeouts" and not self._timeouts_left and self._happens(0.5):
            condition = self._pick(["late", "not late"])
        lines = [f"if {condition}:", *_indent(self._block(size, in_transaction))]
        if self._happens(0.3):
            lines += ["else:", *_indent(self._block(1, in_transaction))]
        return lines

    def _sleep(self) -> list[str]:
        # A lock is never held for 50 seconds, after which MySQL would end the waits for it.
        seconds = {"sleeps": [2, 2, 3, 7], "timeouts": [1, 7], "leases": [47]}.get(self._family)
        if seconds and self._happens(0.5 if self._family == "sleeps" else 0.12):
            return [f"await db.sleep({self._pick(seconds)})"]
        return []

    def _transaction(self, size: int, attempts: int, last_line: str | None = None) -> list[str]:
        timeouts = self._timeouts_left
        body = [*self._begin(), *self._block(size, in_transaction=True)]
        body += [last_line] if last_line else []
        self._isolation = ""
        body += [self._call("count", "COMMIT" if self._happens(0.9) else "ROLLBACK"), "break"]
        rollback = self._call("attempt", "ROLLBACK")
        lines = ["try:", *_indent(body), "except Failed:", *_indent([_NOTE_ERROR, rollback])]
        if self._timeouts_left < timeouts:
            # Without the rollback, later statements run in the transaction that is still open.
            handler = self._after_timeout() + self._pick([[], [rollback]])
            lines += ["except TimedOut:", *_indent(handler)]
            attempts = 1
        return [f"for _ in range({attempts}):", *_indent(lines)]

    def _begin(self) -> list[str]:
        timeout = self._timeout(0.5)
        if self._database == "sqlite":
            return [self._call("count", self._pick(["BEGIN", "BEGIN IMMEDIATE"]))]
        other = "READ COMMITTED" if self._database == "mysql" else "REPEATABLE READ"
        self._isolation = self._pick(["", "", "", other, "SERIALIZABLE"])
        level = self._isolation and f" ISOLATION LEVEL {self._isolation}"
        if self._database == "postgres":
            return [self._call("count", f"BEGIN{level}", *timeout)]
        setting = [self._call("count", f"SET TRANSACTION{level}")] if level else []
        return [*setting, self._call("count", "BEGIN", *timeout)]

    def _guarded_statement(self) -> list[str]:
        timeouts = self._timeouts_left
        lines = ["try:", f"    {self._statement()}", "except Failed:", f"    {_NOTE_ERROR}"]
        if self._timeouts_left < timeouts:
            handler = self._after_timeout()
            if self._retries_elsewhere:
                self._connection = 1
                handler += self._guarded_statement()
                self._connection = 0
            lines += ["except TimedOut:", *_indent(handler)]
        return lines

    def _timeout(self, probability: float) -> list[str]:
        """Returns the argument for the program's only timeout, or none if it is not used here."""
        if not self._timeouts_left or not self._happens(probability):
            return []
        self._timeouts_left -= 1
        return ["timeout=5"]

    def _after_timeout(self) -> list[str]:
        return ["late = 1", 'db.note_event("timeout")', *self._pick([[], ["await db.sleep(1)"]])]

    def _variable(self) -> str:
        return self._pick("xy")

    def _key(self) -> int:
        return self._pick([1, 1, 1, 2])

    def _call(self, method: str, sql: str, *arguments: str) -> str:
        connection = ["on=1"] if self._connection else []
        text = ", ".join([f'"{sql}"', *arguments, *connection])
        return f"await db.{method}({text})"

    def _statement(self) -> str:
        """Returns a line that executes one statement, and stores its result as an integer."""
        session_share = {"pooler": 0.5, "kills": 0.3, "drops": 0.2, "plain": 0.1, "crashes": 0.1}
        if self._family == "leases" and self._happens(0.65):
            return self._lease()
        if self._database == "postgres" and self._happens(session_share.get(self._family, 0)):
            return self._session_statement()
        method, sql, *values = self._pick(self._reads() if self._happens(0.4) else self._writes())
        call = self._call(method, sql, *values, *self._timeout(0.8))
        if sql.startswith("SELECT owner"):
            return f"{self._variable()} = db.note({call} == db.name)"
        return f"{self._variable()} = db.note({call})"

    def _locking(self) -> str:
        if self._database == "sqlite":
            return ""
        clauses = ["", "", "", " FOR UPDATE", " FOR SHARE"]
        if self._database == "postgres" or self._has_only_transactions:
            clauses += [" FOR UPDATE SKIP LOCKED", " FOR UPDATE NOWAIT"]
        return self._pick(clauses)

    def _reads(self) -> list[tuple[str, ...]]:
        queries = [f"SELECT v FROM t WHERE id = {self._key()}{self._locking()}"] * 3
        queries.append(f"SELECT owner FROM t WHERE id = {self._key()}")
        if self._has_inserts:
            queries.append(f"SELECT v FROM u WHERE k = {self._pick([1, 2])}{self._locking()}")
        # At SERIALIZABLE, InnoDB locks the rows of these queries one at a time. As above, the
        # enumeration could not delay such a query between two rows.
        if self._database != "mysql" or self._isolation != "SERIALIZABLE":
            queries += ["SELECT sum(v) FROM t", "SELECT count(*) FROM u"]
        return [("value", query) for query in queries]

    def _writes(self) -> list[tuple[str, ...]]:
        row = f"WHERE id = {self._key()}"
        computed = f"{self._variable()} + {self._pick([1, 2])}"
        is_free = self._pick(["", " AND owner IS NULL"])
        writes = [
            ("count", f"UPDATE t SET v = %s {row}", computed),
            ("count", f"UPDATE t SET v = %s {row}", computed),
            ("count", f"UPDATE t SET v = v + 1 {row} AND v = %s", self._variable()),
            ("count", f"UPDATE t SET owner = %s {row}{is_free}", "db.name"),
            ("count", f"UPDATE t SET v = v + 3, owner = NULL {row} AND owner = %s", "db.name"),
        ]
        key = self._pick(["2", "x + 1", "y + 2"])
        if self._database == "mysql":
            # There is no DELETE, since the gap locks after it depend on the timing of the purge.
            writes.append(("count", f"UPDATE t SET v = 2 * v + 1 {row}"))
            conflict = self._pick(["", " ON DUPLICATE KEY UPDATE v = v + 1"])
        else:
            locking = self._locking().replace(" FOR SHARE", "")
            first = f"(SELECT id FROM t WHERE v < 2 ORDER BY id LIMIT 1{locking})"
            writes += [
                ("value", f"UPDATE t SET v = 2 * v + 1 {row} RETURNING v"),
                ("value", f"UPDATE t SET v = v + 2 WHERE id = {first} RETURNING id"),
                ("count", f"DELETE FROM u WHERE k = {self._pick([1, 2])}"),
            ]
            conflict = self._pick(
                ["", " ON CONFLICT DO NOTHING", " ON CONFLICT (k) DO UPDATE SET v = u.v + 1"]
            )
        if self._has_inserts:
            writes.append(("count", f"INSERT INTO u VALUES (%s, 5){conflict}", key))
        return writes

    def _session_statement(self) -> str:
        """Returns a line that uses an advisory lock or a setting."""
        on = ["on=1"] if self._lock_connection else []
        is_local = self._pick(["false", "false", "true"])
        sql, *arguments = self._pick(
            [
                ("SELECT pg_try_advisory_lock(1)", *on),
                ("SELECT pg_try_advisory_lock(1)", *on),
                ("SELECT pg_advisory_unlock(1)", *on),
                ("SELECT pg_try_advisory_xact_lock(1)",),
                (f"SELECT set_config('app.n', %s, {is_local})", f"str({self._variable()} + 7)"),
                ("SELECT coalesce(current_setting('app.n', true), '')",),
            ]
        )
        return f"{self._variable()} = db.note({self._call('value', sql, *arguments)} or 0)"

    def _lease(self) -> str:
        """Returns a line that takes, extends or tests the lease of the first row."""
        clock = self._pick(["server", "client"]) if self._clock == "mixed" else self._clock
        # A comparison of two equal times would depend on microseconds. No sum of a few of these
        # lengths and of the sleeps of 47 seconds is close to another such sum.
        seconds = self._pick([30, 30, 30, 600])
        self.lease_seconds.add(seconds)
        column = "epoch" if clock == "epoch" else "expiry"
        reading = "db.now().timestamp()" if clock == "epoch" else "db.now()"
        if clock == "server":
            now, now_values = "now()", []
            end, end_values = f"now() + interval '{seconds} seconds'", []
        else:
            length = seconds if clock == "epoch" else f"timedelta(seconds={seconds})"
            now, now_values = "%s", [reading]
            end, end_values = "%s", [f"{reading} + {length}"]
        take = f"UPDATE t SET owner = %s, {column} = {end} WHERE id = 1 AND {column} < {now}"
        extend = f"UPDATE t SET {column} = {end} WHERE id = 1{self._pick(['', ' AND v < 2'])}"
        write = f"UPDATE t SET v = v + 1 WHERE id = 1 AND {column} >= {now}"
        read = self._call("value", f"SELECT {column} FROM t WHERE id = 1")
        expressions = [self._call("count", take, "db.name", *end_values, *now_values)] * 2 + [
            self._call("count", extend, *end_values),
            self._call("count", write, *now_values),
            self._call("value", f"SELECT count(*) FROM t WHERE {column} >= {now}", *now_values),
            f"{read} < {reading}",
        ]
        return f"{self._variable()} = db.note({self._pick(expressions)})"
