"""The course of one run: its workers and jobs, its end, and its outcomes.

Half of the runs whose jobs have survived a fault then get fresh jobs, which must be handled once.
In some of those runs, the worker that was struck must handle them alone.
"""

from functools import partial

from ..statements import Statements
from .database import Session
from .fault import IDLE, MAX_DELAY_SECONDS, SLOTS
from .world import World

MAX_JOBS = 64

# A run that reaches one of these limits is stopped, so it cannot show that a job is lost.
MAX_STEPS = 60_000
MAX_HANDLINGS = 5

# The contract lets a queue discard the jobs that are already old when its workers start.
OLD_JOB_SECONDS = 1800


class Trial:
    def __init__(self, world: World) -> None:
        self.world = world
        self.worker = world.worker
        self.fault = world.fault
        self.rng = world.rng
        self.enqueue = Statements(world.worker).enqueue().replace("{n}", "%s")
        # No worker starts before this time.
        self.first_start = 0.0
        # Whether the run waits for all timers even if all jobs are finished.
        self.is_patient = False
        # The time at which the fresh jobs were planned.
        self.fresh_since: float | None = None
        self.is_victim_alone = False
        self.is_over = False

    def run(self) -> set[str]:
        self.plan()
        while not self.is_over and self.world.steps < MAX_STEPS:
            self.world.advance()
        return self.outcomes()

    # The plan

    def plan(self) -> None:
        rng = self.rng
        cycle = self.longest_period()
        # If the workers start late, the jobs may be older than they are.
        self.first_start = rng.choice([0, 0, 0, 0, 1, 3600])
        spread = rng.choice([0.001, cycle, cycle])
        arrival = 0 if self.first_start else spread + cycle * rng.random()
        jobs = self.plan_jobs(arrival)
        # The fault strikes at the first job or at a later one. Some points occur once in a batch.
        earlier_jobs = rng.choice([0, rng.randrange(jobs), rng.randrange(jobs)])
        self.fault.passes = earlier_jobs // rng.choice([1, self.worker.batch])
        self.plan_workers(spread, arrival)
        if self.fault.aim == IDLE:
            fraction = rng.random()
            span = rng.choice([cycle, self.worker.delay + jobs * self.worker.work])
            earliest = max(self.first_start, arrival) + spread
            self.fault.strike_after(earliest + fraction * span, "idle", None)
        self.is_patient = rng.random() < 0.1
        self.world.schedule(self.world.progress, self.review)

    def longest_period(self) -> float:
        worker = self.worker
        periods = [worker.poll]
        if worker.has_reaper:
            periods.append(worker.reaper_period)
        if worker.renews_in_background or worker.claim == "heartbeat":
            periods.append(worker.lease / worker.beats)
        return max(periods)

    def plan_workers(self, spread: float, arrival: float) -> None:
        rng = self.rng
        batch_seconds = self.worker.batch * self.worker.work
        fault_seconds = 0 if self.fault.row == "none" else MAX_DELAY_SECONDS
        for slot in range(rng.choice([2, 2, SLOTS])):
            start = self.first_start + spread * rng.random()
            # The second worker sometimes starts during a batch or a fault of the first.
            if slot == 1 and rng.random() < 0.15:
                lag = rng.random() * rng.choice([batch_seconds, fault_seconds])
                start += arrival + self.worker.delay + lag
            self.world.schedule(start, partial(self.world.start, slot))
            self.world.expect_progress(start)

    def plan_jobs(self, arrival: float) -> int:
        """Plans jobs of which the first arrives after this time, and returns their number."""
        rng = self.rng
        worker = self.worker
        batch = worker.batch
        capacity = batch * worker.threads
        counts = [1, 1, 2, 3, batch, batch, batch + 1, capacity, rng.randint(1, 3 * capacity + 1)]
        count = min(rng.choice(counts), MAX_JOBS)
        mean_gap = rng.choice([0, 0, 0, worker.poll, worker.work + worker.poll])
        for _ in range(count):
            self.world.schedule(arrival, self.add_job)
            arrival += mean_gap * 2 * rng.random()
        self.world.expect_progress(arrival)
        return count

    def add_job(self) -> None:
        world = self.world
        job = len(world.added) + 1
        world.added[job] = world.now
        world.expect_progress(0)
        world.log(f"job {job} is added")
        if not self.fault.has_struck and not self.fault.end and self.fresh_since is None:
            self.fault.is_watching = True
        # The insertion of a new key never waits.
        list(Session(world.database).execute(self.enqueue, [job]))

    # The end

    def is_finished(self) -> bool:
        world = self.world
        return all(world.handled[job] for job in world.added) and all(
            state in ("done", "failed") for state in world.database.job_states().values()
        )

    def repeats_endlessly(self) -> bool:
        return max(self.world.handled.values(), default=0) >= MAX_HANDLINGS

    def review(self) -> None:
        """Ends the run or adds the fresh jobs, once nothing more can happen."""
        world = self.world
        is_finished = self.is_finished()
        one_poll = self.worker.poll + 10
        calm = self.worker.patience if self.is_patient or not is_finished else one_poll
        if world.now < max(world.progress, self.fault.end) + calm and not self.repeats_endlessly():
            wait = max(one_poll, self.worker.patience / 50, self.fault.end - world.now)
            world.schedule(wait, self.review)
            return
        self.fault.stop_watching()
        has_survived = self.fault.has_struck and is_finished
        if has_survived and self.fresh_since is None and self.rng.random() < 0.5:
            self.plan_fresh_jobs()
        else:
            self.is_over = True

    def plan_fresh_jobs(self) -> None:
        world = self.world
        self.fresh_since = world.now
        self.is_victim_alone = self.fault.row != "delay" and self.rng.random() < 0.3
        if self.is_victim_alone:
            world.retired = {slot for slot in range(SLOTS) if slot != self.fault.victim}
            for slot in sorted(world.retired & world.processes.keys()):
                world.end(world.processes[slot], "is stopped, to test the other alone")
        self.plan_jobs(self.rng.random() * max(self.worker.lease, self.worker.reaper_period) + 70)
        world.schedule(world.progress - world.now, self.review)

    # The outcomes, in the words of Rowlock's table

    def outcomes(self) -> set[str]:
        world = self.world
        is_decided = self.is_over and not self.repeats_endlessly()
        states = world.database.job_states()
        found = set()
        for job, added in world.added.items():
            is_fresh = self.fresh_since is not None and added > self.fresh_since
            is_for_victim = is_fresh and self.is_victim_alone
            if world.handled[job] > 1 and not is_for_victim:
                found.add("twice" if self.excuses_repetition(is_fresh) else "TWICE")
            if world.handled[job]:
                if job == self.fault.failed_job:
                    found.add("retried")
            elif is_decided:
                is_discarded = added < self.first_start - OLD_JOB_SECONDS and job not in states
                if job == self.fault.failed_job:
                    found.add(self.outcome_of_failure(states.get(job, "done")))
                elif not is_discarded:
                    found.add("stalled" if is_for_victim else "NEVER")
        return found or {"once" if is_decided else "undecided"}

    def excuses_repetition(self, is_fresh: bool) -> bool:
        """A fault excuses the repetition of a fresh job only if a worker has noticed it late."""
        if is_fresh and self.fresh_since is not None:
            return self.world.last_error >= self.fresh_since
        return self.fault.has_struck

    def outcome_of_failure(self, state: str) -> str:
        """Returns the outcome for a job that was left in this state after its handler failed."""
        if state == "failed":
            return "recorded, not retried"
        if state == "done":
            return "not retried" if "ack-first" in self.worker.slips else "treated as success"
        return "NEVER"
