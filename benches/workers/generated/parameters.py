"""Draws the design of a polling worker from a seed.

Any change to `CHOICES`, to `SLIPS` or to the order of the draws changes the worker of every seed.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


@dataclass(kw_only=True)
class Worker:
    """The design of a worker. `CHOICES` has the values of each field. Times are in seconds."""

    seed: int
    # What keeps other workers from a job. A `lease` expires in the claim's own condition. A reaper
    # gives back the job of an old `status`, or of an owner without a recent `heartbeat`.
    claim: str
    claim_form: str
    skip_locked: bool
    batch: int
    threads: int
    # The duration of the handler.
    work: float
    poll: float
    lease: float
    # How long a heartbeat is valid. This replaces `lease` if the claim is `heartbeat`.
    alive: float
    # Which leases the worker renews.
    renewal: str
    # The number of renewals or heartbeats during one lease.
    beats: int
    reaper: str
    reaper_period: float
    reaper_first: str
    # How the reaper finds the jobs of workers without a heartbeat.
    dead_workers: str
    beat_form: str
    ack: str
    ack_time: str
    # Whether an acknowledgment requires that the worker still owns the job.
    fenced: bool
    ack_retry: bool
    on_db_error: str
    # Whether a thread gives back its jobs after it has lost its connection.
    release_own: bool
    on_failure: str
    retry_delay: float
    # Zero means that there is no limit.
    max_attempts: int
    on_sigterm: str
    # When the background threads end.
    threads_stop: str
    # How long after its insertion each job is due.
    delay: float
    # Whether a delayed job has a state of its own, until a thread makes it ready.
    stager: bool
    # The mistakes of the worker's author, which are keys of `SLIPS`.
    slips: list[str] = field(default_factory=list)

    @property
    def stores_claim(self) -> bool:
        """Whether the claim is committed in the row of the job, instead of being a lock."""
        return self.claim in ("lease", "status", "heartbeat")

    @property
    def renews_in_background(self) -> bool:
        return self.renewal in ("current", "batch", "owner")

    @property
    def has_reaper(self) -> bool:
        return self.claim in ("status", "heartbeat")

    @property
    def has_background(self) -> bool:
        """Whether some thread takes no jobs, but repeats another task."""
        return (
            self.renews_in_background
            or self.stager
            or self.claim == "heartbeat"
            or self.reaps("thread")
        )

    @property
    def patience(self) -> float:
        """The time without progress after which no timer of the worker can change anything."""
        rounds = 2 * (self.reaper_period + self.batch * self.work)
        return 1.2 * self.lease + rounds + self.retry_delay + self.delay + 120

    def reaps(self, place: str) -> bool:
        return self.has_reaper and self.reaper == place

    def summary(self) -> str:
        """Returns the main parameters that have an effect on this worker, in one line."""
        names = ["batch", "threads", "work", "poll"]
        if self.stores_claim:
            names += ["claim_form", "lease"]
        if self.renewal != "none":
            names.append("renewal")
        if self.has_reaper:
            names += ["reaper", "reaper_period"]
        if self.claim == "heartbeat":
            names += ["dead_workers", "beat_form", "release_own"]
        names += ["ack", "ack_time", "on_db_error", "on_failure", "max_attempts", "on_sigterm"]
        names += [name for name in ("ack_retry", "delay", "stager", "slips") if getattr(self, name)]
        return " ".join([self.claim, *(f"{name}={getattr(self, name)}" for name in names)])


# The values of each parameter, with their weights. The intervals and leases cover the defaults of
# well-known queues, and the weights are guesses. The durations of the handler are not round, so
# that no batch lasts exactly as long as a lease.
CHOICES: dict[str, dict[Any, int]] = {
    "claim": {"row-lock": 2, "lease": 6, "status": 6, "advisory": 2, "heartbeat": 4},
    "claim_form": {"one-statement": 6, "transaction": 3, "optimistic": 2},
    "skip_locked": {True: 4, False: 1},
    "batch": {1: 5, 2: 1, 5: 4, 10: 6, 25: 2},
    "threads": {1: 7, 2: 1, 3: 2},
    "work": {0: 2, 0.3: 2, 2.1: 3, 7: 5, 19: 5, 41: 3, 110: 1},
    "poll": {0.1: 1, 0.5: 1, 1: 5, 2: 4, 3: 2, 5: 4, 10: 2},
    "lease": {30: 6, 60: 5, 90: 3, 300: 3, 900: 2, 3600: 2, 14400: 1},
    "alive": {30: 2, 60: 2, 300: 2},
    "renewal": {"none": 10, "before-each": 2, "current": 3, "batch": 2, "owner": 2},
    "beats": {2: 1, 3: 2, 5: 1},
    "reaper": {"thread": 6, "in-loop": 3, "each-poll": 1},
    "reaper_period": {10: 1, 30: 3, 60: 4, 300: 2, 540: 1},
    "reaper_first": {"runs": 1, "sleeps": 1},
    "dead_workers": {"anti-join": 1, "transaction": 1},
    "beat_form": {"upsert": 3, "exit-if-missing": 1, "update": 1},
    "ack": {"delete": 5, "mark": 4, "archive": 1},
    "ack_time": {"each": 3, "batch": 1},
    "fenced": {True: 1, False: 1},
    "ack_retry": {True: 1, False: 4},
    "on_db_error": {"exit": 4, "sleep": 4, "backoff": 2},
    "release_own": {True: 1, False: 2},
    "on_failure": {"retry": 12, "mark-failed": 3, "leave": 4, "exit": 2},
    "retry_delay": {0: 2, 5: 2, 60: 2, 600: 1},
    "max_attempts": {1: 2, 3: 7, 25: 6, 0: 6},
    "on_sigterm": {"die": 3, "finish-batch": 3, "release-rest": 2, "leave-rest": 2},
    "threads_stop": {"at-exit": 2, "at-signal": 1},
    "delay": {0: 14, 10: 2, 300: 2, 3600: 1},
    "stager": {True: 1, False: 2},
}

# The probability of each slip in a worker in which it is possible.
SLIP_RATE = 0.07

# For each slip, whether it is possible in a worker.
SLIPS: dict[str, Callable[[Worker], bool]] = {
    "no-row-lock": lambda worker: (
        worker.claim == "row-lock" or (worker.stores_claim and worker.claim_form != "optimistic")
    ),
    "no-recheck": lambda worker: (
        worker.claim == "advisory" or (worker.stores_claim and worker.claim_form == "optimistic")
    ),
    "ack-first": lambda worker: worker.claim != "row-lock",
    "failure-acknowledged": lambda worker: True,
    "unguarded-threads": lambda worker: worker.threads > 1 or worker.has_background,
    "reaper-only-at-start": lambda worker: worker.has_reaper,
    "reaper-ignores-state": lambda worker: worker.claim == "status" and worker.ack == "mark",
    "reaper-in-two-commits": lambda worker: (
        worker.claim == "heartbeat" and worker.dead_workers == "transaction"
    ),
    "lease-from-run-at": lambda worker: worker.claim in ("lease", "status"),
    "retry-keeps-state": lambda worker: worker.stores_claim and worker.on_failure == "retry",
}


def draw(seed: int) -> Worker:
    rng = random.Random(f"worker {seed}")

    def pick(name: str) -> Any:
        return rng.choices(list(CHOICES[name]), list(CHOICES[name].values()))[0]

    worker = Worker(seed=seed, **{name: pick(name) for name in CHOICES})
    reconcile(worker)
    # Most authors compare the lease with one job. Whether it covers a batch is left to chance.
    while worker.claim != "heartbeat" and worker.lease < worker.work and rng.random() < 0.7:
        worker.lease = pick("lease")
    for name, is_possible in SLIPS.items():
        if rng.random() < SLIP_RATE and is_possible(worker):
            worker.slips.append(name)
    if "reaper-only-at-start" in worker.slips:
        worker.reaper = "at-start"
    return worker


def reconcile(worker: Worker) -> None:
    """Replaces the values that make no sense together with the others."""
    if worker.claim == "advisory":
        worker.batch = 1
    if worker.batch == 1:
        worker.ack_time = "each"
        equivalents = {"before-each": "none", "batch": "current"}
        worker.renewal = equivalents.get(worker.renewal, worker.renewal)
    if worker.claim == "heartbeat":
        worker.lease = worker.alive
    else:
        worker.release_own = False
    if worker.claim not in ("lease", "status"):
        worker.renewal = "none"
    if not worker.stores_claim:
        worker.ack_retry = False
        worker.fenced = False
        if worker.on_failure == "leave":
            worker.on_failure = "retry"
    if not worker.delay:
        worker.stager = False
