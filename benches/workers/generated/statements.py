"""The SQL of a generated worker. `%s` stands for a parameter, and `{BATCH}` for the batch size."""

from dataclasses import dataclass

from .parameters import Worker

SCHEMA = """\
CREATE TABLE job (
    id bigint PRIMARY KEY,
    state text NOT NULL DEFAULT 'ready',
    run_at timestamptz NOT NULL DEFAULT now(),
    attempts int NOT NULL DEFAULT 0,
    owner text,
    slot int,
    locked_at timestamptz
);
CREATE TABLE worker (id text PRIMARY KEY, seen_at timestamptz NOT NULL);
CREATE TABLE archive (job_id bigint NOT NULL, finished_at timestamptz NOT NULL);
"""

DUE = "state = 'ready' AND run_at <= now()"
BY_IDS = "WHERE id = ANY(%s::bigint[])"

TAKE = (
    "UPDATE job SET state = 'running', owner = %s, slot = %s, locked_at = now(), "
    "attempts = attempts + 1"
)
ARCHIVE = "INSERT INTO archive (job_id, finished_at) VALUES (%s, now())"
GIVE_UP = "UPDATE job SET state = 'failed', owner = NULL WHERE id = %s"
RELEASE_UNSTARTED = (
    "UPDATE job SET state = 'ready', owner = NULL, attempts = attempts - 1 "
    "WHERE id = %s AND owner = %s"
)
RELEASE_SLOT = (
    "UPDATE job SET state = 'ready', owner = NULL "
    "WHERE state = 'running' AND owner = %s AND slot = %s"
)
RENEW = "UPDATE job SET locked_at = now()"
REGISTER = "INSERT INTO worker (id, seen_at) VALUES (%s, now())"
BEAT = "UPDATE worker SET seen_at = now() WHERE id = %s"
STAGE = "UPDATE job SET state = 'ready' WHERE state = 'scheduled' AND run_at <= now()"


@dataclass
class Statements:
    """The statements and clauses that depend on the worker. `scale` multiplies all its times."""

    worker: Worker
    scale: float = 1

    def seconds(self, duration: float) -> str:
        return f"{duration * self.scale:g}"

    def interval(self, duration: float) -> str:
        return f"interval '{self.seconds(duration)} seconds'"

    def enqueue(self) -> str:
        """Adds the job with the number `{n}`."""
        if not self.worker.delay:
            return "INSERT INTO job (id) VALUES ({n})"
        state = "scheduled" if self.worker.stager else "ready"
        run_at = f"now() + {self.interval(self.worker.delay)}"
        return f"INSERT INTO job (id, state, run_at) VALUES ({{n}}, '{state}', {run_at})"

    def lock(self) -> str:
        if "no-row-lock" in self.worker.slips:
            return ""
        return " FOR UPDATE SKIP LOCKED" if self.worker.skip_locked else " FOR UPDATE"

    def is_expired(self) -> str:
        start = "run_at" if "lease-from-run-at" in self.worker.slips else "locked_at"
        return f"{start} < now() - {self.interval(self.worker.lease)}"

    def is_free(self) -> str:
        if self.worker.claim == "lease":
            return f"({DUE} OR state = 'running' AND {self.is_expired()})"
        return DUE

    def select_free(self) -> str:
        return f"SELECT id FROM job WHERE {self.is_free()} ORDER BY id LIMIT {{BATCH}}"

    def own_jobs(self) -> str:
        """Selects jobs by their IDs, and also by their owner if the worker is fenced."""
        return f"{BY_IDS} AND owner = %s" if self.worker.fenced else BY_IDS

    def acknowledge(self) -> str:
        if self.worker.ack == "mark":
            return f"UPDATE job SET state = 'done' {self.own_jobs()}"
        return f"DELETE FROM job {self.own_jobs()}"

    def next_state(self, attempts: str = "attempts") -> str:
        """The state of a job whose attempt has ended without success."""
        if not self.worker.max_attempts:
            return "'ready'"
        return f"CASE WHEN {attempts} >= {self.worker.max_attempts} THEN 'failed' ELSE 'ready' END"

    def record_failure(self) -> str:
        later = f"run_at = now() + {self.interval(self.worker.retry_delay)}"
        if self.worker.on_failure == "mark-failed":
            change = "state = 'failed', owner = NULL"
        elif "retry-keeps-state" in self.worker.slips:
            change = f"owner = NULL, locked_at = NULL, {later}"
        elif self.worker.stores_claim:
            change = f"state = {self.next_state()}, owner = NULL, {later}"
        else:
            change = f"state = {self.next_state('attempts + 1')}, attempts = attempts + 1, {later}"
        return f"UPDATE job SET {change} {self.own_jobs()}"

    def give_back(self) -> str:
        """The beginning of each statement with which a reaper releases jobs."""
        return f"UPDATE job SET state = {self.next_state()}, owner = NULL"

    def reap_expired(self) -> str:
        running = "" if "reaper-ignores-state" in self.worker.slips else "state = 'running' AND "
        return f"{self.give_back()}, locked_at = NULL WHERE {running}{self.is_expired()}"

    def delete_dead_workers(self) -> str:
        return f"DELETE FROM worker WHERE seen_at < now() - {self.interval(self.worker.lease)}"
