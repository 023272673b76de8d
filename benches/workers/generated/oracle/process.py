"""One start of a worker, with stand-ins for the modules that it imports."""

import builtins
from collections.abc import Callable
from math import inf
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from .coroutines import Steps
from .database import Result, Session
from .fault import Site

if TYPE_CHECKING:
    from .world import World

# After an error, a loop may be backing off. It is not taken for idle before this many equal rounds.
ROUNDS_AFTER_ERROR = 12

# The longest time for which an idle loop is skipped.
MAX_PARKING_SECONDS = 1e7


class OperationalError(Exception):
    """The connection is lost or refused."""


class Exit(BaseException):
    """The worker has called `os._exit`."""


class Rhythm(NamedTuple):
    """The times at which an idle loop would wake up if none of its rounds were skipped."""

    first: float
    period: float


class Thread:
    def __init__(self, process: Process, steps: Steps[None]) -> None:
        self.process = process
        self.steps = steps
        # Counts the scheduled wake-ups of the thread. Only the latest is valid.
        self.ticket = 0
        self.session: Session | None = None
        self.is_in_server = False
        self.is_done = False
        # Whether SIGTERM ends the current sleep.
        self.is_interruptible = False
        # Is set while rounds of the thread's loop are skipped.
        self.parked: Rhythm | None = None
        self.idle_rounds = 0
        self.last_sleep: float | None = None
        # The remaining fields describe the current round, which has begun with the last wake-up.
        self.woke = process.world.now
        self.version_seen: int | None = None
        self.has_written = False
        self.had_error = False
        # The least time after which a comparison with the clock may have another result.
        self.margin = inf
        process.threads.append(self)
        process.world.wake(self, 0)

    def join(self) -> Steps[None]:
        while not self.is_done:
            yield None

    def sleep(self, seconds: float, is_interruptible: bool) -> Steps[None]:
        """Sleeps, and skips the next rounds of a loop whose last round has had no effect.

        The loop resumes in its old rhythm once the world changes or one of its deadlines is near.
        """
        world = self.process.world
        is_repeated = seconds > 0 and seconds == self.last_sleep
        is_idle = is_repeated and self.version_seen == world.version and not self.has_written
        self.idle_rounds = self.idle_rounds + 1 if is_idle else 0
        self.last_sleep = seconds
        self.is_interruptible = is_interruptible
        rounds_needed = ROUNDS_AFTER_ERROR if self.had_error else 0
        if self.idle_rounds > rounds_needed and world.now - self.woke < 1:
            period = seconds + world.now - self.woke
            self.parked = Rhythm(world.now + seconds, period)
            world.parked.append(self)
            seconds += period * max(0, min(self.margin, MAX_PARKING_SECONDS) // period - 1)
        yield seconds
        self.is_interruptible = False
        self.parked = None
        self.woke = world.now
        self.version_seen = world.version
        self.has_written = False
        self.had_error = False
        self.margin = inf


class Moment(float):
    """A reading of the clock, which tells its thread how soon a comparison with it may change."""

    thread: Thread

    def __ge__(self, other: float) -> bool:
        self.thread.margin = min(self.thread.margin, abs(self - other))
        return float(self) >= other


class Pool:
    """The stand-in for `light_driver.Pool`."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.world = process.world
        self.session: Session | None = None
        # The previous statement of the open transaction, and whether it has found rows.
        self.previous: tuple[str, bool] | None = None

    def close(self) -> None:
        if self.session:
            self.session.close()
        self.session = None
        self.previous = None

    def fail(self) -> NoReturn:
        self.close()
        self.world.thread.had_error = True
        self.world.last_error = self.world.now
        self.world.log("gets a connection error")
        raise OperationalError

    def connect(self) -> Steps[Session]:
        yield 3 * self.world.latency()
        if self.process.slot in self.world.fault.refused:
            self.fail()
        self.session = Session(self.world.database)
        self.process.sessions.append(self.session)
        self.world.thread.session = self.session
        return self.session

    def execute(self, sql: str, parameters: list[Any] | None = None) -> Steps[Result]:
        world = self.world
        fault = world.fault
        thread = world.thread
        session = self.session or (yield from self.connect())
        if fault.is_watching:
            yield fault.reach("before", Site(sql, False, self.previous), session)
        yield world.latency()
        thread.is_in_server = True
        result = yield from session.execute(sql, parameters or [])
        thread.is_in_server = False
        thread.margin = min(thread.margin, session.margin)
        if result is None:
            self.fail()
        site = Site(sql, bool(result), self.previous)
        self.previous = None if session.began is None else (sql, bool(result))
        if result and sql.startswith(("UPDATE", "INSERT", "DELETE")):
            thread.has_written = True
        if world.is_traced and site.involves_rows():
            rows = [row for row in result if row]
            world.log(f"{sql[:150]} {parameters or ''} -> {len(result)} {rows or ''}")
        slowness = fault.reach("reply", site, session) if fault.is_watching else 0
        is_lost = not session.is_open
        yield slowness + world.latency()
        if is_lost:
            self.fail()
        if fault.is_watching:
            yield fault.reach("after", site, session)
        return result


class Process:
    def __init__(self, world: World, slot: int) -> None:
        self.world = world
        # A worker that is started again has the same slot.
        self.slot = slot
        self.name = f"worker-{slot + 1}"
        self.threads: list[Thread] = []
        self.sessions: list[Session] = []
        self.is_alive = True
        # The state of the worker's only `threading.Event`.
        self.is_stopping = False
        self.paused_until = 0.0
        self.on_sigterm: Callable[[], None] | None = None
        modules = self.modules()
        replaced = {"__import__": lambda name, *_: modules[name], "print": world.log}
        names: dict[str, Any] = {"__name__": "worker", "__builtins__": vars(builtins) | replaced}
        exec(world.code, names)
        names["report"] = self.report
        Thread(self, names["main"]())

    def modules(self) -> dict[str, SimpleNamespace]:
        event = SimpleNamespace(set=self.stop, is_set=lambda: self.is_stopping, wait=self.wait)
        return {
            "os": SimpleNamespace(urandom=self.world.rng.randbytes, _exit=self.exit),
            "signal": SimpleNamespace(SIGTERM=15, signal=self.set_signal_handler),
            "time": SimpleNamespace(sleep=self.sleep, work=self.work, monotonic=self.monotonic),
            "threading": SimpleNamespace(Thread=self.new_thread, Event=lambda: event),
            "light_driver": SimpleNamespace(
                Pool=lambda: Pool(self), OperationalError=OperationalError
            ),
        }

    def new_thread(
        self, target: Callable[..., Steps[None]], args: tuple[Any, ...], daemon: bool
    ) -> SimpleNamespace:
        def start() -> None:
            handle.join = Thread(self, target(*args)).join

        handle = SimpleNamespace(start=start)
        return handle

    def set_signal_handler(self, _signal: int, handler: Callable[[], None]) -> None:
        self.on_sigterm = handler

    def exit(self, _status: int) -> NoReturn:
        raise Exit

    def monotonic(self) -> Moment:
        moment = Moment(self.world.now)
        moment.thread = self.world.thread
        return moment

    def stop(self) -> None:
        self.is_stopping = True
        for thread in self.threads:
            if thread.is_interruptible:
                self.world.wake(thread, 0)

    def wait(self, seconds: float) -> Steps[bool]:
        if not self.is_stopping:
            yield from self.world.thread.sleep(seconds, is_interruptible=True)
        return self.is_stopping

    def sleep(self, seconds: float) -> Steps[None]:
        return self.world.thread.sleep(seconds, is_interruptible=False)

    def work(self, seconds: float) -> Steps[None]:
        world = self.world
        world.note_change()
        world.fault.reach("handler", later=world.rng.random() * seconds)
        world.expect_progress(seconds)
        yield seconds

    def report(self, line: str) -> Steps[None]:
        """Replaces the function with which the worker writes `job N handled`."""
        world = self.world
        job = int(line.split()[1])
        yield world.fault.reach("event")
        if world.fault.fails_handler(job):
            raise OSError("the handler fails")
        world.handled[job] += 1
        world.expect_progress(0)
        world.log(line.strip().upper())
        yield world.fault.reach("reported")
