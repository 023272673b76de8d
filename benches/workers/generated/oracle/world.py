"""The state of one run, with its clock and its queue of events."""

import heapq
import math
import random
from collections import Counter
from collections.abc import Callable
from types import CodeType

from ..parameters import Worker
from .database import Change, Database
from .fault import Fault, Points
from .process import Exit, OperationalError, Process, Thread

# A write of only these columns postpones a deadline, so an idle loop need not look at it.
RENEWED_COLUMNS = {"locked_at", "seen_at"}

# An event either wakes up a thread, or calls a function of the model.
type Action = Thread | Callable[[], object]


def is_renewal(change: Change) -> bool:
    _, old, new = change
    if old is None or new is None:
        return False
    return all(old[column] == new[column] for column in new if column not in RENEWED_COLUMNS)


class World:
    """The worker's seed, the row and the number of the run determine all random choices."""

    def __init__(
        self, worker: Worker, code: CodeType, row: str, number: int, points: Points
    ) -> None:
        self.worker = worker
        self.code = code
        self.is_traced = False
        self.rng = random.Random(f"{worker.seed} {row} {number}")
        self.mean_latency = self.rng.choice([0.0002, 0.001, 0.005])
        self.fault = Fault(self, row, points)
        self.database = Database(lambda: self.now, self.on_release)
        self.now = 0.0
        # Each event has its time, a serial number, its action, and the ticket of a thread.
        self.queue: list[tuple[float, int, Action, int]] = []
        self.serial = 0
        # How often a thread has been resumed.
        self.steps = 0
        # Increases whenever an idle loop may find something new.
        self.version = 0
        # The latest time at which a job or a worker has made progress, or is known to make some.
        self.progress = 0.0
        # The time of the latest connection error.
        self.last_error = -1.0
        self.current: Thread | None = None
        self.parked: list[Thread] = []
        self.waiting: list[Thread] = []
        # The latest process in each slot, and the slots in which none is started again.
        self.processes: dict[int, Process] = {}
        self.retired: set[int] = set()
        # When each job was added, and how often it was handled.
        self.added: dict[int, float] = {}
        self.handled: Counter[int] = Counter()

    @property
    def thread(self) -> Thread:
        """The thread whose code is running."""
        assert self.current is not None
        return self.current

    def log(self, text: str) -> None:
        if self.is_traced:
            name = self.current.process.name if self.current else ""
            print(f"{self.now:10.3f}  {name:9} {text}")

    def latency(self) -> float:
        return self.mean_latency * 2 * self.rng.random()

    def expect_progress(self, seconds: float) -> None:
        self.progress = max(self.progress, self.now + seconds)

    # Events

    def schedule(self, seconds: float, action: Action, ticket: int = 0) -> None:
        self.serial += 1
        heapq.heappush(self.queue, (self.now + seconds, self.serial, action, ticket))

    def wake(self, thread: Thread, seconds: float) -> None:
        """Resumes a thread after this time, and cancels its earlier wake-up."""
        thread.ticket += 1
        if not seconds:
            thread.parked = None
        self.schedule(seconds, thread, thread.ticket)

    def advance(self) -> None:
        """Processes the next event."""
        self.now, _, action, ticket = heapq.heappop(self.queue)
        if not isinstance(action, Thread):
            self.current = None
            action()
        elif ticket == action.ticket and action.process.is_alive:
            self.resume(action)

    def resume(self, thread: Thread) -> None:
        process = thread.process
        self.current = thread
        # The server completes a statement even if its client is paused.
        if self.now < process.paused_until and not thread.is_in_server:
            self.wake(thread, process.paused_until - self.now + self.latency())
            return
        self.steps += 1
        try:
            wait = next(thread.steps)
            while wait == 0 and process.is_alive and self.now >= process.paused_until:
                wait = next(thread.steps)
        except (StopIteration, OperationalError, OSError, Exit) as reason:
            self.end_thread(thread)
            if thread is process.threads[0] or isinstance(reason, Exit):
                self.end(process, "exits")
            return
        if wait is None:
            self.waiting.append(thread)
        else:
            self.wake(thread, wait)

    def end_thread(self, thread: Thread) -> None:
        thread.is_done = True
        # Python frees the connection together with the variables of its thread.
        if thread.session:
            thread.session.close()
        self.on_release([])

    def note_change(self) -> None:
        """Lets each idle loop run again, at the next time that fits its rhythm."""
        self.version += 1
        for thread in self.parked:
            if thread.parked:
                first, period = thread.parked
                thread.parked = None
                rounds = max(0, math.ceil((self.now - first) / period))
                self.wake(thread, first + period * rounds - self.now)
        self.parked.clear()

    def on_release(self, changes: list[Change]) -> None:
        for thread in self.waiting:
            self.wake(thread, 0)
        self.waiting.clear()
        changed_tables = {change.table for change in changes if not is_renewal(change)}
        if changed_tables or not changes:
            self.note_change()
        if "job" in changed_tables:
            self.expect_progress(0)

    # Processes

    def living_processes(self) -> list[Process]:
        return [process for process in self.processes.values() if process.is_alive]

    def start(self, slot: int) -> None:
        is_running = slot in self.processes and self.processes[slot].is_alive
        if not is_running and slot not in self.retired:
            self.processes[slot] = Process(self, slot)

    def end(self, process: Process, reason: str) -> None:
        """Ends a worker. It starts again within ten seconds, or that long after its outage."""
        if not process.is_alive:
            return
        self.log(f"{process.name} {reason}")
        process.is_alive = False
        for session in process.sessions:
            session.close()
        wait = self.rng.choice([0.1, 1, 10]) * self.rng.random()
        if process.slot in self.fault.refused:
            wait += self.fault.end - self.now
        self.expect_progress(wait)
        self.schedule(wait, lambda: self.start(process.slot))
