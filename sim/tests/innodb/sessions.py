"""Runs multi-session scripts on live MySQL and MariaDB servers.

Records results, blocked sessions and their blockers, resumed sessions, and lock lists.

    python3 sessions.py IN OUT mysql-9.7=/path/to/socket mariadb-10.11=/path/to/socket ...

Runs the scripts of a file in the format of `experiments.txt`, ignoring any recorded outcomes, and
writes them with the results from the servers. A line `levels rr rc+si` after the name selects the
isolation levels. Without it, scripts run at `rr`, on MariaDB with its default snapshot isolation
setting. Pass `random:SEED:COUNT` instead of a file to generate scripts. Requires PyMySQL and the
same server setup as `observe.py`. To compare the simulator with the output, run

    ROWS=OUT cargo test -p rowlock-sim --test sim -- --ignored external_transcripts_match
"""

import re
import sys
import threading
import time

import pymysql

import live

SETTLED = 0.004
"""The interval, in seconds, between polls of a session that is running and not blocked."""


def value(x):
    if x is None:
        return "null"
    if isinstance(x, bytes):
        x = x.decode()
    return f'"{x}"' if isinstance(x, str) else str(x)


class Session:
    """A connection whose statements run in a separate thread."""

    def __init__(self, runner, name):
        self.name = name
        self.connection = runner.connect()
        self.id = self.connection.thread_id()
        self.cursor = self.connection.cursor()
        self.cursor.execute("set session transaction isolation level " + live.LEVELS[runner.level])
        if runner.snapshot is not None:
            self.cursor.execute(f"set session innodb_snapshot_isolation={runner.snapshot}")
        for sql in runner.init:
            self.cursor.execute(sql)
        self.thread = None
        self.reply = ""
        self.reported = True

    def send(self, sql):
        self.reported = False
        self.thread = threading.Thread(target=self._run, args=(sql,), daemon=True)
        self.thread.start()

    def _run(self, sql):
        try:
            count = self.cursor.execute(sql)
        except pymysql.err.Error as error:
            self.reply = f"ERROR {error.args[0]} {error.args[1]}"
            return
        if self.cursor.description:
            rows = ("[" + ", ".join(map(value, row)) + "]" for row in self.cursor.fetchall())
            self.reply = "rows [" + ", ".join(rows) + "]"
            return
        self.reply = f"ok {count}"
        if self.cursor.lastrowid:
            self.reply += f" last_id={self.cursor.lastrowid}"
        warnings = self.cursor._result.warning_count
        if warnings:
            self.reply += f" warn={warnings}"

    def busy(self):
        return self.thread is not None and self.thread.is_alive()


class Runner:
    """Runs a script on one server at one isolation level."""

    def __init__(self, server, socket, level, database):
        self.maria = server.startswith("mariadb")
        self.socket = socket
        self.database = database
        self.level, sign, _ = re.match(r"(\w+)(?:([+-])(si))?", level).groups()
        self.snapshot = {"+": "on", "-": "off"}.get(sign)
        self.admin = self.connect(False).cursor()
        self.admin.execute("set session lock_wait_timeout=20")
        if self.maria:
            self.admin.execute("set global innodb_status_output_locks=on")

    def connect(self, inside=True):
        return pymysql.connect(
            unix_socket=self.socket, user="root", autocommit=True, database=self.database if inside else None
        )

    def run(self, setup, init, script):
        """Runs a script and returns its events."""
        self.init = init
        self.sessions = {}
        self.events = []
        self.admin.execute(f"drop database if exists {self.database}")
        self.admin.execute(f"create database {self.database}")
        self.admin.execute(f"use {self.database}")
        for sql in setup:
            if not sql.startswith("drop table"):
                self.admin.execute(sql)
        self.admin.execute("show tables")
        names = ",".join(row[0] for row in self.admin.fetchall())
        self.admin.execute("analyze table " + names)
        self.admin.fetchall()
        self.tables = live.Tables(self.admin, self.database) if self.maria else None
        try:
            for line in script:
                who, _, what = line.partition(":")
                self.step(who, what.strip())
        finally:
            for session in self.sessions.values():
                try:
                    self.admin.execute(f"kill {session.id}")
                except pymysql.err.Error:
                    pass
            for session in self.sessions.values():
                if session.thread:
                    session.thread.join()
        return self.events

    def step(self, who, what):
        if who == "LOCKS":
            locks = self.locks()
            if what:
                lines = locks.get(self.sessions[what].id, []) if what in self.sessions else []
            else:
                names = {session.id: name for name, session in self.sessions.items()}
                lines = [f"{names[i]}:{line}" for i, of in locks.items() if i in names for line in of]
            # Row IDs of tables without a key differ between servers.
            lines = [re.sub(r"\b0x[0-9a-fA-F]{12}\b", "row number", line) for line in lines]
            self.events.append(("locks " + " | ".join(sorted(lines))).rstrip())
            return
        session = self.sessions.get(who)
        if session is None:
            session = self.sessions[who] = Session(self, who)
        if session.busy():
            self.events.append(f"{who} skipped")
            return
        session.send(what)
        blocked = self.settle()
        if session in blocked:
            self.events.append(f"{who} BLOCKS {blocked[session]}")
        else:
            session.reported = True
            self.events.append(f"{who} {session.reply}")
        for name in sorted(self.sessions):
            other = self.sessions[name]
            if not other.reported and not other.busy():
                other.reported = True
                self.events.append(f"{name} goes on {other.reply}")
        if what.split()[0] in ("commit", "rollback", "delete", "update", "replace"):
            # Purge runs shortly afterward, not immediately.
            time.sleep(0.02)

    def settle(self):
        """Waits until each session is idle or blocked, and returns those blocked with blockers."""
        begun = time.time()
        calm = 0
        while True:
            busy = [session for session in self.sessions.values() if session.busy()]
            if not busy:
                return {}
            waits = self.waits()
            busy = [session for session in busy if session.busy()]
            # A separate server thread detects deadlocks, shortly after the wait begins.
            calm = calm + 1 if all(session.id in waits for session in busy) else 0
            if calm >= 4:
                return self.blockers(busy, waits)
            if time.time() - begun > 30:
                raise TimeoutError(f"neither blocked nor done: {[s.name for s in busy]}")
            time.sleep(SETTLED)

    def waits(self):
        """Returns the waiting connections and the object that each is waiting for."""
        waits = {}
        if self.maria:
            waits = {connection: "row" for connection, waiting, _ in live.monitor(self.admin) if waiting}
            self.admin.execute(
                "select id, state from information_schema.processlist "
                "where state in ('User lock', 'Waiting for table metadata lock')"
            )
            waits.update(dict(self.admin.fetchall()))
            return waits
        self.admin.execute(
            "select t.processlist_id, 'row' from performance_schema.data_lock_waits w "
            "join performance_schema.threads t on t.thread_id=w.requesting_thread_id "
            "union select t.processlist_id, m.object_type from performance_schema.metadata_locks m "
            "join performance_schema.threads t on t.thread_id=m.owner_thread_id where m.lock_status='PENDING'"
        )
        return dict(self.admin.fetchall())

    def blockers(self, busy, waits):
        """Returns the wait of each blocked session and, for row locks, the holders."""
        if self.maria:
            # The server caches the view for 100 ms.
            time.sleep(0.12)
            self.admin.execute(
                "select r.trx_mysql_thread_id, b.trx_mysql_thread_id from information_schema.innodb_lock_waits w "
                "join information_schema.innodb_trx r on r.trx_id=w.requesting_trx_id "
                "join information_schema.innodb_trx b on b.trx_id=w.blocking_trx_id"
            )
        else:
            self.admin.execute(
                "select distinct t.processlist_id, b.processlist_id from performance_schema.data_lock_waits w "
                "join performance_schema.threads t on t.thread_id=w.requesting_thread_id "
                "join performance_schema.data_locks l on l.engine_transaction_id=w.blocking_engine_transaction_id "
                "and l.lock_type='TABLE' join performance_schema.threads b on b.thread_id=l.thread_id"
            )
        edges = self.admin.fetchall()
        names = {session.id: session.name for session in self.sessions.values()}
        blocked = {}
        for session in busy:
            of = sorted({names.get(b, "?") for r, b in edges if r == session.id})
            wait = waits[session.id]
            blocked[session] = f"row {','.join(of)}" if wait == "row" else wait
        return blocked

    def locks(self):
        if self.maria:
            return live.mariadb_locks(self.admin, self.tables)
        return live.mysql_locks(self.admin, self.database)


def read(path):
    """Reads the scripts of a file: name, levels, setup, initial session statements and steps."""
    scripts = []
    for line in open(path):
        line = line.rstrip("\n")
        if line.startswith("== "):
            scripts.append((line[3:], [], [], [], []))
            continue
        word, _, rest = line.partition(" ")
        at = {"levels": 1, "setup": 2, "init": 3, "script": 4}.get(word)
        if at == 1:
            scripts[-1][1].extend(rest.split())
        elif at:
            scripts[-1][at].append(rest)
    return scripts


def default_levels(server, levels):
    """Returns the isolation levels for a server. Only MariaDB has snapshot isolation."""
    plain = [level.split("+")[0].split("-")[0] for level in levels or ["rr"]]
    if server.startswith("mysql"):
        return list(dict.fromkeys(plain))
    sign = "+si" if server == "mariadb-11.8" else "-si"
    return [level if "si" in level else level + sign for level in levels or ["rr"]]


def serve(server, socket, scripts, outcomes):
    for number, (name, levels, setup, init, script) in enumerate(scripts):
        for level in default_levels(server, levels):
            runner = Runner(server, socket, level, "lab")
            try:
                events = runner.run(setup, init, script)
            except Exception as error:
                events = [f"?? {error!r}"]
            outcomes[(number, f"{server}@{level}")] = tuple(events)
            runner.admin.connection.close()


def write(path, scripts, outcomes):
    with open(path, "w") as file:
        for number, (name, levels, setup, init, script) in enumerate(scripts):
            file.write(f"\n== {name}\n")
            for word, lines in (("setup", setup), ("init", init), ("script", script)):
                file.writelines(f"{word} {line}\n" for line in lines)
            groups = {}
            for (of, target), events in sorted(outcomes.items()):
                if of == number:
                    groups.setdefault(events, []).append(target)
            for events, targets in groups.items():
                file.write(f"on {' '.join(targets)}\n")
                file.writelines(f"  {event}\n" for event in events)


if __name__ == "__main__":
    source, path = sys.argv[1:3]
    if source.startswith("random:"):
        import programs

        scripts = programs.scripts(*map(int, source.split(":")[1:]))
    else:
        scripts = read(source)
    outcomes = {}
    threads = [
        threading.Thread(target=serve, args=(*server.split("=", 1), scripts, outcomes)) for server in sys.argv[3:]
    ]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    write(path, scripts, outcomes)
