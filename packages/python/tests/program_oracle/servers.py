"""Real databases on which the enumeration executes one statement at a time.

Each class starts its own temporary server, and asks that server which sessions wait for a lock.
"""

import os
import re
import signal
import sqlite3
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path

import psycopg2
import pymysql
from psycopg2.extensions import TRANSACTION_STATUS_IDLE
from pymysql.constants.SERVER_STATUS import SERVER_STATUS_IN_TRANS

from client import Reply
from drivers import reply_of
from generator import INITIAL_ROWS, Pair, schema
from instances import ERROR

SESSIONS = range(5)
"""Two connections for each of two processes, and one that replaces a dropped connection."""

# PostgreSQL and MySQL refuse to run as root.
_USER = "nobody" if os.geteuid() == 0 else None

Replies = dict[int, Reply | str]
"""The replies that some sessions have received."""


class WouldWait(Exception):
    """SQLite's busy handler would wait, so the statement cannot be the next step."""


class Server(ABC):
    """A database with the tables of the generated programs, and the `SESSIONS` on it."""

    blockers: dict[int, frozenset[int]]
    """Each session with an unfinished statement, and the sessions that it waits for.

    If there are none, the session has got its lock, and continues when `resume` is called.
    """

    @abstractmethod
    def prepare(self, pair: Pair) -> None:
        """Makes sure that the tables exist, and that no session has a transaction."""

    @abstractmethod
    def execute(self, session: int, sql: str, values: tuple) -> Replies:
        """Runs a statement until it has finished or waits for a lock."""

    def resume(self, session: int) -> Replies:
        """Lets a statement continue that has got the lock for which it waited."""
        raise AssertionError("this server continues such a statement by itself")

    def cancel(self, session: int) -> Replies:
        """Makes a statement fail that waits for a lock."""
        raise AssertionError("no statement has to be canceled on this server")

    def close(self, session: int) -> Replies:
        """Has the effect of closing the session and opening a new one."""
        return self.execute(session, "ROLLBACK", ()) if self.in_transaction(session) else {}

    @abstractmethod
    def in_transaction(self, session: int) -> bool:
        """Returns whether the session may have an open transaction."""

    @abstractmethod
    def query(self, sql: str) -> tuple[tuple, ...]:
        """Executes a statement on a separate session, and returns its rows."""

    def close_all(self) -> None:
        """Closes each session after those that it waits for."""
        while open_sessions := [each for each in SESSIONS if self.in_transaction(each)]:
            self.close(min(open_sessions, key=lambda each: each in self.blockers))
        for session in SESSIONS:
            self.close(session)

    def restore(self) -> None:
        """Gives the tables their initial rows."""
        for sql in ("DELETE FROM t", "DELETE FROM u", *INITIAL_ROWS):
            self.query(sql)

    def rows(self) -> tuple[tuple, ...]:
        """Returns the committed rows, each as its table, its key, its value and other columns."""
        return self.query(
            "SELECT 't', id, v, owner, expiry, epoch FROM t "
            "UNION ALL SELECT 'u', k, v, NULL, NULL, NULL FROM u ORDER BY 1, 2"
        )


class Sqlite(Server):
    def __init__(self, rowlock: str, resources: ExitStack) -> None:
        self.blockers = {}
        self._directory = Path(resources.enter_context(tempfile.TemporaryDirectory()))
        self._connections: list[sqlite3.Connection] = []
        self._has_read: set[int] = set()

    def prepare(self, pair):
        for connection in self._connections:
            connection.close()
        path = self._directory / "database"
        path.unlink(missing_ok=True)
        self._connections = [
            sqlite3.connect(path, isolation_level=None, timeout=0) for _ in range(len(SESSIONS) + 1)
        ]
        for connection in self._connections:
            connection.execute("PRAGMA synchronous = OFF")
        self.query(f"PRAGMA journal_mode = {'WAL' if pair.is_wal else 'DELETE'}")
        for sql in schema("sqlite"):
            self.query(sql)

    def execute(self, session, sql, values):
        connection = self._connections[session]
        if not connection.in_transaction:
            self._has_read.discard(session)
        try:
            reply = reply_of(connection.execute(sql.replace("%s", "?"), values))
        except sqlite3.IntegrityError:
            reply = ERROR
        except sqlite3.OperationalError as error:
            is_busy = error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
            if not is_busy and sql != "ROLLBACK":
                raise
            # SQLite skips the busy handler if a transaction that has read wants the write lock.
            if is_busy and (sql == "COMMIT" or session not in self._has_read):
                raise WouldWait from error
            reply = ERROR
        if sql.startswith("SELECT"):
            self._has_read.add(session)
        return {session: reply}

    def in_transaction(self, session):
        return self._connections[session].in_transaction

    def query(self, sql):
        return tuple(self._connections[-1].execute(sql))


class _Daemon(Server):
    """A server in another process. Each session has a thread, which blocks with its statement."""

    _dialect: str

    def __init__(self, resources: ExitStack, command: list, directory: Path) -> None:
        log = directory / "log"
        with log.open("w") as file:
            process = subprocess.Popen(command, cwd=directory, user=_USER, stderr=file)
        resources.callback(self._stop, process)
        self.blockers = {}
        self._running: dict[int, Future] = {}
        self._threads = ThreadPoolExecutor(len(SESSIONS))
        while True:
            try:
                self._observer = self._connect()
                break
            except psycopg2.OperationalError, pymysql.OperationalError:
                if process.poll() is not None:
                    raise RuntimeError(f"the server has not started:\n{log.read_text()}") from None
                time.sleep(0.1)
        self._connections = [self._connect() for _ in SESSIONS]

    @abstractmethod
    def _connect(self):
        """Opens a connection in autocommit mode."""

    @abstractmethod
    def _stop(self, process: subprocess.Popen) -> None:
        """Ends the server."""

    @abstractmethod
    def _is_expected(self, error: Exception) -> bool:
        """Returns whether concurrency can cause the error, unlike a mistake in the SQL."""

    def _start(self, session: int, sql: str, values: tuple) -> None:
        self._running[session] = self._threads.submit(self._run, session, sql, values)

    def _run(self, session: int, sql: str, values: tuple) -> Reply | str:
        cursor = self._connections[session].cursor()
        try:
            cursor.execute(sql, values)
        except (psycopg2.Error, pymysql.Error) as error:
            if self._is_expected(error):
                return ERROR
            raise
        return reply_of(cursor)

    def prepare(self, pair):
        self.close_all()
        for sql in ("DROP TABLE IF EXISTS t, u, result", *schema(self._dialect)):
            self.query(sql)

    def query(self, sql):
        cursor = self._observer.cursor()
        cursor.execute(sql)
        return reply_of(cursor).rows


def _installation(rowlock: str, name: str) -> Path:
    """Returns the directory with the programs of the latest installed version of a server."""
    listing = subprocess.check_output([rowlock, "servers"], text=True)
    found = re.findall(rf"^{name} +\w+ (\d+)[\d.]* +(/.*)", listing, re.MULTILINE)
    if not found:
        raise SystemExit(f"{name} is not installed; see ./provision")
    return Path(max(found, key=lambda each: int(each[0]))[1])


def _private_directory(resources: ExitStack) -> Path:
    """Returns a temporary directory that only the server's user can enter."""
    directory = Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="oracle-")))
    if _USER:
        subprocess.run(["chown", _USER, directory], check=True)
    return directory


def _pauses():
    """Yields the growing times, in seconds, to wait for a statement before asking about it."""
    seconds = 0.002
    while True:
        yield seconds
        seconds = min(2 * seconds, 0.1)


class Postgres(_Daemon):
    """Suspends the process of each session that waits for a lock.

    Other statements can therefore run between the release of a lock and the waiter's next step, as
    they can on a busy server. The enumeration also chooses the victim of a deadlock.
    """

    _dialect = "postgres"

    def __init__(self, rowlock: str, resources: ExitStack) -> None:
        programs = _installation(rowlock, "postgres")
        self._directory = _private_directory(resources)
        initialize = [programs / "initdb", "--no-sync", "-Atrust", "-Uapp", "--locale=C", "-EUTF8"]
        subprocess.run(
            [*initialize, "data"], cwd=self._directory, user=_USER, check=True, capture_output=True
        )
        settings = ["fsync=off", "autovacuum=off", "jit=off", "log_min_messages=fatal"]
        command = [programs / "postgres", "-Ddata", "-h", "", "-k", self._directory, "-p", "5432"]
        self._pids: list[int] = []
        super().__init__(resources, command + [f"--{each}" for each in settings], self._directory)
        self._pids = [connection.get_backend_pid() for connection in self._connections]
        self._has_state: set[int] = set()
        self.query("CREATE DATABASE search_rowlock")
        self.url = f"postgres://app@localhost:5432/search_rowlock?host={self._directory}"
        """A separate database, on which Rowlock may search."""

    def _connect(self):
        connection = psycopg2.connect(
            host=self._directory,
            port=5432,
            user="app",
            dbname="postgres",
            options="-c deadlock_timeout=1h",
        )
        connection.autocommit = True
        return connection

    def _stop(self, process):
        for pid in self._pids:
            os.kill(pid, signal.SIGCONT)
        process.send_signal(signal.SIGINT)
        process.wait()

    def _is_expected(self, error):
        # Constraints, the state of a transaction, serialization, NOWAIT and cancellation.
        return (error.pgcode or "").startswith(("23", "25", "40", "55P03", "57014"))

    def execute(self, session, sql, values):
        if changes_session(sql):
            self._has_state.add(session)
        self._start(session, sql, values)
        return self._follow(session)

    def resume(self, session):
        os.kill(self._pids[session], signal.SIGCONT)
        return self._follow(session)

    def cancel(self, session):
        os.kill(self._pids[session], signal.SIGINT)
        os.kill(self._pids[session], signal.SIGCONT)
        wait([self._running[session]])
        return self._follow(session)

    def close(self, session):
        if session in self._running:
            self.cancel(session)
        super().close(session)
        if session in self._has_state:
            self.execute(session, "SELECT pg_advisory_unlock_all(); RESET ALL", ())
            self._has_state.remove(session)
        return {}

    def close_all(self):
        # A statement that is canceled just after it has got its lock may still succeed. That does
        # not matter here, since the rows are restored afterward.
        for session in [*self._running, *SESSIONS]:
            self.close(session)

    def restore(self):
        self.query("; ".join(["DELETE FROM t", "DELETE FROM u", *INITIAL_ROWS]))

    def in_transaction(self, session):
        if session in self._running:
            return True
        return self._connections[session].get_transaction_status() != TRANSACTION_STATUS_IDLE

    def _follow(self, session: int) -> Replies:
        replies = {}
        for seconds in _pauses():
            if wait([self._running[session]], seconds).done:
                replies[session] = self._running.pop(session).result()
                break
            if self._blockers_of(session) and self._is_asleep(session):
                os.kill(self._pids[session], signal.SIGSTOP)
                break
        self.blockers = {each: self._blockers_of(each) for each in self._running}
        return replies

    def _blockers_of(self, session: int) -> frozenset[int]:
        [(pids,)] = self.query(f"SELECT pg_blocking_pids({self._pids[session]})")
        return frozenset(map(self._pids.index, pids))

    def _is_asleep(self, session: int) -> bool:
        """Returns whether the session has begun its wait, and so holds no internal lock."""
        activity = f"pg_stat_get_activity({self._pids[session]})"
        return self.query(f"SELECT wait_event_type FROM {activity}") == (("Lock",),)


def changes_session(sql: str) -> bool:
    """Returns whether a generated statement takes or releases an advisory lock, or is a setting."""
    return "advisory" in sql or "set_config" in sql


class MySql(_Daemon):
    """Leaves it to InnoDB to choose the victim of a deadlock, and to continue the waiters."""

    _dialect = "mysql"

    def __init__(self, rowlock: str, resources: ExitStack) -> None:
        directory = _private_directory(resources)
        self._socket = str(directory / "socket")
        command = [_installation(rowlock, "mysql") / "mysqld", "--no-defaults"]
        command += [f"--datadir={directory}/data", "--skip-log-bin", "--skip-innodb-doublewrite"]
        command += ["--innodb-flush-method=nosync", "--innodb-flush-log-at-trx-commit=0"]
        command += ["--secure-file-priv=NULL"]
        command += ["--innodb-redo-log-capacity=16M", "--skip-innodb-log-writer-threads"]
        subprocess.run(
            [*command, "--initialize-insecure"], user=_USER, check=True, capture_output=True
        )
        command += [f"--socket={self._socket}", "--skip-networking", "--mysqlx=OFF"]
        command += ["--skip-innodb-stats-persistent", "--innodb-lock-wait-timeout=3600"]
        super().__init__(resources, command, directory)
        self.query("CREATE DATABASE test")
        for connection in [self._observer, *self._connections]:
            connection.select_db("test")
        self._used: set[int] = set()
        self._has_inserted = False

    def _connect(self):
        return pymysql.connect(
            unix_socket=self._socket, user="root", autocommit=True, ssl_disabled=True
        )

    def _stop(self, process):
        process.kill()
        process.wait()

    def _is_expected(self, error):
        # A duplicate key, a deadlock, SET TRANSACTION in a transaction, and NOWAIT.
        return error.args[0] in (1062, 1213, 1568, 3572)

    def prepare(self, pair):
        # Creating the tables is slow, and `restore` leaves no trace of an earlier pair in them.
        self.close_all()
        if not self.query("SHOW TABLES"):
            super().prepare(pair)

    def execute(self, session, sql, values):
        self._used.add(session)
        self._has_inserted |= sql.startswith("INSERT")
        self._start(session, sql, values)
        replies = {}
        for seconds in _pauses():
            wait([self._running[session]] if session in self._running else [], seconds)
            finished = [each for each, statement in self._running.items() if statement.done()]
            replies |= {each: self._running.pop(each).result() for each in finished}
            if not self._running or self._are_all_blocked():
                break
            if session not in self._running:
                wait(self._running.values(), seconds, "FIRST_COMPLETED")
        # The enumeration has no use for the blockers, since the server ends deadlocks by itself.
        self.blockers = {each: frozenset([-1]) for each in self._running}
        return replies

    def _are_all_blocked(self) -> bool:
        """Returns whether all unfinished statements wait for locks, without a deadlock."""
        # The column with the requesting thread can name another thread, which has moved the lock.
        waits = self.query(
            "SELECT requesting_engine_transaction_id, blocking_engine_transaction_id "
            "FROM performance_schema.data_lock_waits"
        )
        graph: dict[int, set[int]] = {}
        for waiter, blocker in waits:
            graph.setdefault(waiter, set()).add(blocker)
        return len(graph) == len(self._running) and not deadlocked(graph)

    def close(self, session):
        # The rollback also discards a SET TRANSACTION that no transaction has followed.
        replies = self.execute(session, "ROLLBACK", ()) if session in self._used else {}
        self._used.discard(session)
        return replies

    def restore(self):
        # A deleted row would stay in the index until it is purged, and change the gap locks.
        self.query(INITIAL_ROWS[0].replace("INSERT", "REPLACE"))
        if self._has_inserted:
            self.query("TRUNCATE u")
        self.query(INITIAL_ROWS[1].replace("INSERT", "REPLACE"))
        self._has_inserted = False

    def in_transaction(self, session):
        status = self._connections[session].server_status
        return session in self._running or bool(status & SERVER_STATUS_IN_TRANS)


def deadlocked(blockers: dict) -> list:
    """Returns the members of the cycles in a graph that maps each waiter to its blockers."""

    def waits_for_itself(start) -> bool:
        reached = set(blockers[start])
        for _ in blockers:
            reached = reached.union(*(blockers.get(each, ()) for each in reached))
        return start in reached

    return list(filter(waits_for_itself, blockers))


SERVERS = {"postgres": Postgres, "mysql": MySql, "sqlite": Sqlite}
