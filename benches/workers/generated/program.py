"""Writes the Python program of a generated worker.

The oracle runs this program too. It can do so only if the program has no `finally`, makes no
blocking call inside a comprehension, does not count its idle polls, and uses only the SQL of
oracle/sql.py. If a worker is to wait for longer, extend `Worker.patience`.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import NamedTuple

from . import statements
from .parameters import Worker
from .statements import BY_IDS, DUE, TAKE, Statements


def source(worker: Worker, scale: float = 1) -> str:
    """Returns the program. `scale` multiplies its times, so that it can run quickly on a server."""
    return Program(worker, scale).text()


def execute(sql: str, *values: str) -> str:
    """Returns the call that executes `sql` with these expressions as its parameters."""
    literal = f'f"{sql}"' if "{BATCH}" in sql else f'"{sql}"'
    return f"db.execute({literal}, [{', '.join(values)}])" if values else f"db.execute({literal})"


def fetch(sql: str, *values: str) -> str:
    return f"{execute(sql, *values)}.fetchall()"


class Task(NamedTuple):
    """A function that a background thread repeats."""

    name: str
    period: float
    sleeps_first: bool


class Program:
    """Each method `define_NAME` adds the function NAME, if the worker has it."""

    def __init__(self, worker: Worker, scale: float) -> None:
        self.worker = worker
        self.sql = Statements(worker, scale)
        self.seconds = self.sql.seconds
        self.lines: list[str] = []
        self.depth = 0
        self.tasks: list[Task] = []
        # The parameters of `Statements.own_jobs`.
        self.own_keys = ["ids", "ME"] if worker.fenced else ["ids"]
        self.tracks_held_jobs = worker.renewal in ("current", "batch")
        self.handles_sigterm = worker.on_sigterm != "die"
        self.survives_errors = worker.on_db_error != "exit"
        self.records_failures = (
            worker.on_failure in ("retry", "mark-failed")
            and "failure-acknowledged" not in worker.slips
        )

    def text(self) -> str:
        self.add_header()
        self.define_handle()
        self.define_acknowledge()
        self.define_record_failure()
        self.define_claim()
        self.define_poll()
        self.define_renew()
        self.define_beat()
        self.define_reap()
        self.define_stage()
        self.define_repeat()
        self.define_work()
        self.define_start()
        self.define_main()
        return "\n".join(self.lines) + "\n"

    # Lines and blocks

    def add(self, *lines: str) -> None:
        self.lines += ["    " * self.depth + line for line in lines]

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        self.add(f"{head}:")
        self.depth += 1
        yield
        self.depth -= 1

    def add_block(self, head: str, *lines: str) -> None:
        with self.block(head):
            self.add(*lines)

    def function(self, signature: str) -> AbstractContextManager[None]:
        self.add("", "")
        return self.block(f"def {signature}")

    @contextmanager
    def transaction(self, is_needed: bool = True) -> Iterator[None]:
        if is_needed:
            self.add(execute("BEGIN"))
        yield
        if is_needed:
            self.add(execute("COMMIT"))

    # The handling of a job

    def add_header(self) -> None:
        self.add(f'"""Worker {self.worker.seed}."""', "")
        self.add("import os", "import signal", "import threading", "import time", "")
        self.add("import light_driver as driver", "")
        self.add("ME = os.urandom(6).hex()", f"BATCH = {self.worker.batch}")
        self.add(f"POLL = {self.seconds(self.worker.poll)}", "stopping = threading.Event()")
        if self.tracks_held_jobs:
            self.add("held = {}  # the jobs whose leases are renewed, for each thread")

    def define_handle(self) -> None:
        with self.function("report(line)"):
            events = 'open(os.environ["ROWLOCK_EVENT_FILE"], "a")'
            self.add_block(f"with {events} as events", "events.write(line)")
        with self.function("handle(job_id)"):
            if self.worker.work:
                self.add(f"time.sleep({self.seconds(self.worker.work)})")
            self.add(r'report(f"job {job_id} handled\n")')

    def define_acknowledge(self) -> None:
        with self.function("acknowledge(db, ids)"):
            if not self.worker.ack_retry:
                self.add_acknowledgment()
                return
            with self.block("for tries_left in (2, 1, 0)"):
                with self.block("try"):
                    self.add_acknowledgment()
                    self.add("return")
                with self.block("except driver.OperationalError"):
                    self.add_block("if not tries_left", "raise")
                    self.add("db.close()", f"time.sleep({self.seconds(1)})")

    def add_acknowledgment(self) -> None:
        if self.worker.ack != "archive":
            self.add(execute(self.sql.acknowledge(), *self.own_keys))
            return
        deleted = fetch(f"{self.sql.acknowledge()} RETURNING id", *self.own_keys)
        with self.transaction(self.worker.claim != "row-lock"):
            self.add_block(f"for (job_id,) in {deleted}", execute(statements.ARCHIVE, "job_id"))

    def define_record_failure(self) -> None:
        if self.records_failures:
            with self.function("record_failure(db, ids)"):
                self.add(execute(self.sql.record_failure(), *self.own_keys))

    # Polling

    def define_claim(self) -> None:
        if not self.worker.stores_claim:
            return
        select = self.sql.select_free()
        locking_select = select + self.sql.lock()
        returning = "RETURNING id, attempts"
        selected = ["ME", "slot", "[job[0] for job in jobs]"]
        with self.function("claim(db, slot)"):
            if self.worker.claim_form == "one-statement":
                take = f"{TAKE} WHERE id IN ({locking_select}) {returning}"
                self.add(f"return {fetch(take, 'ME', 'slot')}")
            elif self.worker.claim_form == "transaction":
                take = f"{TAKE} {BY_IDS} {returning}"
                with self.transaction():
                    self.add(f"jobs = {fetch(locking_select)}")
                    self.add_block("if jobs", f"jobs = {fetch(take, *selected)}")
                self.add("return jobs")
            else:
                recheck = "" if "no-recheck" in self.worker.slips else f" AND {self.sql.is_free()}"
                take = f"{TAKE} {BY_IDS}{recheck} {returning}"
                self.add(f"jobs = {fetch(select)}", f"return jobs and {fetch(take, *selected)}")

    def define_poll(self) -> None:
        candidates = f"SELECT id, attempts FROM job WHERE {DUE} ORDER BY id"
        with self.function("poll(db, slot)"):
            if self.worker.claim == "advisory":
                self.add_advisory_claim(f"{candidates} LIMIT 10")
                self.add_batch()
                unlock = execute("SELECT pg_advisory_unlock(%s::bigint)", "job[0]")
                self.add_block("for job in locked", unlock)
                self.add("return bool(locked)")
                return
            if self.worker.claim == "row-lock":
                select = f"{candidates} LIMIT {{BATCH}}{self.sql.lock()}"
                with self.transaction():
                    self.add(f"jobs = {fetch(select)}")
                    self.add_batch()
            else:
                self.add("jobs = sorted(claim(db, slot))")
                self.add_batch()
            self.add("return bool(jobs)")

    def add_advisory_claim(self, candidates: str) -> None:
        lock = execute("SELECT pg_try_advisory_lock(%s::bigint)", "job[0]")
        self.add("jobs = locked = []")
        with self.block(f"for job in {fetch(candidates)}"), self.block(f"if {lock}.fetchone()[0]"):
            self.add("jobs = locked = [job]")
            if "no-recheck" not in self.worker.slips:
                recheck = f"SELECT id, attempts FROM job WHERE id = %s AND {DUE}"
                self.add(f"jobs = {fetch(recheck, 'job[0]')}")
            self.add("break")

    def add_batch(self) -> None:
        """Adds the lines that handle and acknowledge the claimed `jobs`."""
        acknowledges_first = "ack-first" in self.worker.slips
        acknowledges_batch = self.worker.ack_time == "batch" and not acknowledges_first
        if self.worker.renewal == "batch":
            self.add("held[slot] = [job[0] for job in jobs]")
        if acknowledges_batch:
            self.add("finished = []")
        with self.block("for job_id, attempts in jobs"):
            self.add_reasons_to_skip()
            if self.worker.renewal == "current":
                self.add("held[slot] = [job_id]")
            if acknowledges_first:
                self.add("acknowledge(db, [job_id])")
            self.add_call_of_handler()
            if acknowledges_batch:
                self.add("finished.append(job_id)")
            elif not acknowledges_first:
                self.add("acknowledge(db, [job_id])")
        if acknowledges_batch:
            self.add_block("if finished", "acknowledge(db, finished)")
        if self.tracks_held_jobs:
            self.add("held[slot] = []")

    def add_reasons_to_skip(self) -> None:
        worker = self.worker
        if worker.batch > 1 and worker.on_sigterm in ("release-rest", "leave-rest"):
            with self.block("if stopping.is_set()"):
                if worker.stores_claim and worker.on_sigterm == "release-rest":
                    self.add(execute(statements.RELEASE_UNSTARTED, "job_id", "ME"))
                self.add("continue")
        if worker.claim == "lease" and worker.max_attempts:
            with self.block(f"if attempts > {worker.max_attempts}"):
                self.add(execute(statements.GIVE_UP, "job_id"), "continue")
        if worker.renewal == "before-each":
            renew = execute(f"{statements.RENEW} WHERE id = %s AND owner = %s", "job_id", "ME")
            with self.block(f"if not {renew}.rowcount"):
                self.add("continue  # The job has been taken away while it waited here.")

    def add_call_of_handler(self) -> None:
        ignores_failures = "failure-acknowledged" in self.worker.slips
        if self.worker.on_failure == "exit" and not ignores_failures:
            self.add("handle(job_id)")
            return
        self.add_block("try", "handle(job_id)")
        with self.block("except OSError as error"):
            self.add('print(f"job {job_id} failed: {error}")')
            if self.records_failures:
                self.add("record_failure(db, [job_id])")
            if not ignores_failures:
                self.add("continue")

    # Maintenance

    def define_renew(self) -> None:
        if not self.worker.renews_in_background:
            return
        self.tasks.append(Task("renew", self.worker.lease / self.worker.beats, sleeps_first=True))
        with self.function("renew(db)"):
            if self.worker.renewal == "owner":
                renew = f"{statements.RENEW} WHERE state = 'running' AND owner = %s"
                self.add(execute(renew, "ME"))
            else:
                renew = f"{statements.RENEW} {BY_IDS} AND owner = %s"
                self.add("ids = [job_id for ids in list(held.values()) for job_id in ids]")
                self.add_block("if ids", execute(renew, "ids", "ME"))

    def define_beat(self) -> None:
        if self.worker.claim != "heartbeat":
            return
        self.tasks.append(Task("beat", self.worker.lease / self.worker.beats, sleeps_first=True))
        update = execute(statements.BEAT, "ME")
        with self.function("beat(db)"):
            if self.worker.beat_form == "upsert":
                upsert = f"{statements.REGISTER} ON CONFLICT (id) DO UPDATE SET seen_at = now()"
                self.add(execute(upsert, "ME"))
            elif self.worker.beat_form == "update":
                self.add(update)
            else:
                with self.block(f"if not {update}.rowcount"):
                    self.add("os._exit(0)  # The others have taken this worker for dead.")

    def define_reap(self) -> None:
        worker = self.worker
        if not worker.has_reaper:
            return
        if worker.reaps("thread"):
            self.tasks.append(Task("reap", worker.reaper_period, worker.reaper_first == "sleeps"))
        delete = self.sql.delete_dead_workers()
        give_back = f"{self.sql.give_back()} WHERE state = 'running' AND owner"
        with self.function("reap(db)"):
            if worker.claim == "status":
                self.add(execute(self.sql.reap_expired()))
            elif worker.dead_workers == "anti-join":
                self.add(execute(delete), execute(f"{give_back} NOT IN (SELECT id FROM worker)"))
            else:
                dead = fetch(f"{delete} RETURNING id")
                with self.transaction("reaper-in-two-commits" not in worker.slips):
                    self.add_block(f"for (owner,) in {dead}", execute(f"{give_back} = %s", "owner"))

    def define_stage(self) -> None:
        if self.worker.stager:
            self.tasks.append(Task("stage", 5, sleeps_first=False))
            with self.function("stage(db)"):
                self.add(execute(statements.STAGE))

    # Threads

    def define_repeat(self) -> None:
        if not self.tasks:
            return
        stops_at_signal = self.handles_sigterm and self.worker.threads_stop == "at-signal"
        pause = "period if sleeps_first else 0"
        condition = f"not stopping.wait({pause})" if stops_at_signal else "True"
        with self.function("repeat(task, period, sleeps_first)"):
            self.add("db = driver.Pool()")
            with self.block(f"while {condition}"):
                if not stops_at_signal:
                    self.add(f"time.sleep({pause})")
                self.add("sleeps_first = True")
                if self.survives_errors and "unguarded-threads" not in self.worker.slips:
                    self.add_block("try", "task(db)")
                    self.add_block("except driver.OperationalError", "db.close()")
                else:
                    self.add("task(db)")

    def define_work(self) -> None:
        worker = self.worker
        backs_off = worker.on_db_error == "backoff"
        counts_errors = self.survives_errors and (backs_off or worker.release_own)
        with self.function("work(slot)"):
            self.add("db = driver.Pool()")
            if worker.reaps("in-loop"):
                sleeps = worker.reaper_first == "sleeps"
                self.add(self.next_reap() if sleeps else "next_reap = time.monotonic()")
            if counts_errors:
                self.add("errors = 0")
            with self.block("while not stopping.is_set()"):
                with self.block("try") if self.survives_errors else nullcontext():
                    self.add_round()
                    if counts_errors:
                        self.add("errors = 0")
                if self.survives_errors:
                    with self.block("except driver.OperationalError"):
                        self.add("db.close()")
                        if counts_errors:
                            self.add("errors += 1")
                        backoff = f"{self.seconds(1)} * 2 ** min(errors, 6)"
                        self.add(f"stopping.wait({backoff if backs_off else self.seconds(5)})")

    def next_reap(self) -> str:
        return f"next_reap = time.monotonic() + {self.seconds(self.worker.reaper_period)}"

    def add_round(self) -> None:
        """Adds the body of the polling loop."""
        if self.survives_errors and self.worker.release_own:
            self.add_block("if errors", execute(statements.RELEASE_SLOT, "ME", "slot"))
        if self.worker.reaps("in-loop"):
            self.add_block("if time.monotonic() >= next_reap", "reap(db)", self.next_reap())
        if self.worker.reaps("each-poll"):
            self.add("reap(db)")
        self.add_block("if not poll(db, slot)", "stopping.wait(POLL)")

    def define_start(self) -> None:
        if not self.tasks and self.worker.threads == 1:
            return
        arguments = "target=target, args=args"
        if "unguarded-threads" not in self.worker.slips:
            arguments = "target=supervised, args=(target, args)"
            with self.function("supervised(target, args)"):
                self.add_block("try", "target(*args)")
                with self.block("except Exception as error"):
                    self.add('print(f"exiting: {error}")', "os._exit(1)")
        with self.function("start(target, *args)"):
            self.add(f"thread = threading.Thread({arguments}, daemon=True)")
            self.add("thread.start()", "return thread")

    def define_main(self) -> None:
        worker = self.worker
        with self.function("main()"):
            if self.handles_sigterm:
                self.add("signal.signal(signal.SIGTERM, lambda *_: stopping.set())")
            preparation = []
            if worker.claim == "heartbeat":
                preparation.append(execute(statements.REGISTER, "ME"))
            if worker.reaps("at-start"):
                preparation.append("reap(db)")
            if preparation:
                self.add("db = driver.Pool()", *preparation, "db.close()")
            for name, period, sleeps_first in self.tasks:
                self.add(f"start(repeat, {name}, {self.seconds(period)}, {sleeps_first})")
            if worker.threads == 1:
                self.add("work(0)")
            else:
                self.add("threads = []")
                with self.block(f"for slot in range({worker.threads})"):
                    self.add("threads.append(start(work, slot))")
                self.add_block("for thread in threads", "thread.join()")
        self.add("", "")
        self.add_block('if __name__ == "__main__"', "main()")
