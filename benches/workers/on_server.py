"""Runs two copies of a generated worker on a real PostgreSQL, without Rowlock and the oracle.

Each round adds jobs at a random time, and counts those that are repeated or lost. A worker that
ends is started again. SERVER is the URL of a server that trusts its clients, without a database.
This script creates a database there, and drops it at the end.
"""

import argparse
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from family import light_driver
from generated import files
from generated.oracle.fault import GRACE_SECONDS
from generated.parameters import Worker, draw
from generated.statements import SCHEMA, Statements

# Ends the session that has been idle for the longest time since a claim.
KILL = """
    SELECT pg_terminate_backend(pid) FROM (
        SELECT pid FROM pg_stat_activity
        WHERE datname = current_database() AND state = 'idle'
            AND (query LIKE 'UPDATE job SET state = ''running%' OR query = 'COMMIT')
        ORDER BY state_change LIMIT 1
    ) oldest
"""


class Experiment:
    """All durations are in the worker's own seconds, which `scale` turns into real ones."""

    def __init__(self, worker: Worker, scale: float, url: str, directory: Path) -> None:
        self.worker = worker
        self.scale = scale
        self.db = light_driver.connect(url, autocommit=True)
        self.db.execute(SCHEMA)
        self.events = directory / "events"
        self.events.touch()
        self.variables = os.environ | files.write(worker, directory, [], scale).variables
        self.variables |= {"DATABASE_URL": url, "ROWLOCK_EVENT_FILE": str(self.events)}
        # The owner of a job then names the process that a fault must strike.
        self.program = directory / "worker.py"
        text = self.program.read_text().replace("os.urandom(6).hex()", "str(os.getpid())")
        self.program.write_text(text)
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, self.program], env=self.variables)

    def wait(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        end = time.monotonic() + seconds * self.scale
        while time.monotonic() < end and not until():
            for slot, process in enumerate(self.processes):
                if process.poll() is not None:
                    self.processes[slot] = self.start()
            time.sleep(0.05)

    def shift_phase(self) -> None:
        self.wait(random.uniform(0, self.worker.reaper_period))

    def owners(self, condition: str) -> list[str]:
        rows = self.db.execute(f"SELECT owner FROM job WHERE {condition} ORDER BY id")
        return [owner for (owner,) in rows]

    def strike(self, fault: str) -> None:
        """Strikes the worker that has claimed the first batch, while it handles that batch."""
        self.wait(self.worker.patience, lambda: bool(self.owners("state = 'running'")))
        owners = self.owners("state = 'running'")
        victims = [process for process in self.processes if str(process.pid) in owners[:1]]
        if not victims:
            sys.exit("no job was seen in the state `running`; try a larger scale")
        self.wait(max(self.worker.work / 2, 2 * self.worker.poll))
        if fault == "kill":
            print("sessions ended:", len(self.db.execute(KILL)))
            return
        (victim,) = victims
        victim.send_signal(signal.SIGTERM if fault == "shutdown" else signal.SIGKILL)
        self.wait(GRACE_SECONDS, lambda: victim.poll() is not None)
        victim.kill()

    def run_round(self, jobs: range, fault: str | None) -> None:
        self.shift_phase()
        enqueue = Statements(self.worker, self.scale).enqueue()
        self.db.execute("; ".join(enqueue.replace("{n}", str(job)) for job in jobs))
        if fault:
            self.strike(fault)
        longest = self.worker.patience + len(jobs) * self.worker.work
        self.wait(longest, lambda: not self.owners("state NOT IN ('done', 'failed')"))
        self.wait(self.worker.batch * self.worker.work)
        handled = Counter(int(line.split()[1]) for line in self.events.read_text().splitlines())
        repeated = sum(handled[job] > 1 for job in jobs)
        lost = sum(handled[job] == 0 for job in jobs)
        print(f"{len(jobs)} jobs: {repeated} repeated, {lost} lost", flush=True)

    def run(self, rounds: int, jobs: int, fault: str | None) -> None:
        try:
            for _ in range(2):
                self.processes.append(self.start())
                self.shift_phase()
            for first in range(1, rounds * jobs + 1, jobs):
                self.run_round(range(first, first + jobs), fault if first == 1 else None)
        finally:
            for process in self.processes:
                process.kill()
                process.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("seed", type=int, metavar="SEED")
    add("--scale", type=float, default=0.1, help="multiply all times of the worker by this")
    add("--jobs-per-round", type=int, default=10, metavar="N")
    add("--rounds", type=int, default=1, metavar="N")
    add("--fault", choices=["kill", "shutdown", "crash"], help="inject this in the first round")
    args = parser.parse_args()
    worker = draw(args.seed)
    if not (server := os.environ.get("SERVER")):
        parser.error("set SERVER to a URL such as postgresql://USER@127.0.0.1:PORT")
    if args.fault and not worker.stores_claim:
        parser.error("--fault needs a worker that stores its claim in the row of the job")
    print(worker.summary())
    name = f"generated_{os.getpid()}"
    admin = light_driver.connect(f"{server}/postgres", autocommit=True)
    admin.execute(f"CREATE DATABASE {name}")
    try:
        with tempfile.TemporaryDirectory() as directory:
            experiment = Experiment(worker, args.scale, f"{server}/{name}", Path(directory))
            experiment.run(args.rounds, args.jobs_per_round, args.fault)
    finally:
        admin.execute(f"DROP DATABASE {name} WITH (FORCE)")


if __name__ == "__main__":
    main()
