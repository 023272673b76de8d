"""The fault of one run: where it is aimed, and what it does there."""

from collections.abc import Container
from typing import TYPE_CHECKING, NamedTuple

from .database import Session

if TYPE_CHECKING:
    from .process import Process
    from .world import World

# The longest delay or outage, and the time between SIGTERM and SIGKILL.
MAX_DELAY_SECONDS = 3600
GRACE_SECONDS = 30

# The most workers that a run has.
SLOTS = 3

# Where each fault can strike. `before`, `reply` and `after` refer to a statement. `event` is just
# before the handler reports its job, and `reported` is just after that. `handler` is during the
# handler's work, and `idle` is at a random time.
POSITIONS = {
    "delay": ("before", "reply", "after", "event", "reported", "handler", "idle"),
    "crash": ("before", "after", "event", "reported", "handler", "idle"),
    "drop": ("before", "reply"),
    "kill": ("before", "after", "event", "handler", "idle"),
    "outage": ("before", "reply", "after", "event", "reported", "handler", "idle"),
    "shutdown": ("before", "reply", "after", "reported", "handler", "idle"),
    "error": ("event",),
}


class Site(NamedTuple):
    """A statement in its context."""

    sql: str
    has_rows: bool
    # The previous statement of the same transaction, and whether it has found rows.
    previous: tuple[str, bool] | None

    def involves_rows(self) -> bool:
        return self.has_rows or (self.previous is not None and self.previous[1])


class Point(NamedTuple):
    position: str
    site: Site | None = None

    def weight(self) -> int:
        """Favors the handler and the statements that concern a job over empty polls."""
        if self.site is None:
            return 4
        return 2 if self.site.involves_rows() else 1


IDLE = Point("idle")

# The points that runs without a fault have reached. A set would not keep their order.
type Points = dict[Point, None]


class Fault:
    """`row` is the kind of fault. If it is `none`, the run adds to `points` instead of striking."""

    def __init__(self, world: World, row: str, points: Points) -> None:
        self.world = world
        self.row = row
        self.points = points
        self.aim = None if row == "none" else self.choose_aim()
        # How often the aim is reached before the fault strikes.
        self.passes = 0
        # Whether the points that the workers reach are of interest.
        self.is_watching = False
        # Whether a second crash is to strike while a worker recovers the job from the first.
        self.awaits_recovery = False
        self.has_struck = False
        # The slot of the worker that was struck.
        self.victim: int | None = None
        # The time at which the fault is over. It is zero until that time is known.
        self.end = 0.0
        # The slots of the workers that cannot connect.
        self.refused: Container[int] = ()
        self.fails_next_handler = False
        self.failed_job: int | None = None

    def choose_aim(self) -> Point:
        candidates = [*self.points, IDLE]
        points = [point for point in candidates if point.position in POSITIONS[self.row]]
        return self.world.rng.choices(points, [point.weight() for point in points])[0]

    def stop_watching(self) -> None:
        self.is_watching = False
        self.awaits_recovery = False

    def fails_handler(self, job: int) -> bool:
        if not self.fails_next_handler:
            return False
        self.fails_next_handler = False
        self.failed_job = job
        return True

    def reach(
        self,
        position: str,
        site: Site | None = None,
        session: Session | None = None,
        later: float | None = None,
    ) -> float:
        """Strikes if the current thread has reached the aim, either now or `later` seconds on.

        Returns the time for which the thread is held up.
        """
        point = Point(position, site)
        process = self.world.thread.process
        if self.row == "none":
            self.points[point] = None
        elif self.awaits_recovery:
            if self.is_recovery(point):
                self.stop_watching()
                self.world.end(process, "CRASHES during the recovery")
        elif self.is_watching and point == self.aim:
            self.passes -= 1
            if self.passes < 0:
                self.is_watching = False
                if later is None:
                    return self.strike(position, process, session)
                self.strike_after(later, position, process)
        return 0

    def is_recovery(self, point: Point) -> bool:
        """Returns whether a statement has had an effect that it has in no run without a fault."""
        if point.position != "after" or point.site is None or point in self.points:
            return False
        return point.site.has_rows or point.site.sql == "COMMIT"

    def strike_after(self, seconds: float, position: str, process: Process | None) -> None:
        self.end = self.world.now + seconds
        self.world.schedule(seconds, lambda: self.strike(position, process, None))

    def strike(self, position: str, process: Process | None, session: Session | None) -> float:
        world = self.world
        alive = world.living_processes()
        if not alive:
            return 0
        # Sometimes the fault strikes any worker while one of them handles a job.
        is_handling = position in ("handler", "reported")
        if not process or not process.is_alive or (is_handling and world.rng.random() < 0.15):
            process = world.rng.choice(alive)
        self.has_struck = True
        self.victim = process.slot
        self.end = world.now
        length = self.choose_length()
        duration = f" for {length:.1f} s" if self.row in ("delay", "outage") else ""
        world.log(f"FAULT {self.row} of {process.name} at `{position}`{duration}")
        world.note_change()
        match self.row:
            case "delay":
                return self.delay(process, position, length)
            case "crash":
                self.crash(process)
            case "drop" | "kill":
                self.close_session(process, session)
            case "outage":
                self.begin_outage(process, length)
            case "shutdown":
                self.shut_down(process)
            case "error":
                self.fails_next_handler = True
        return 0

    def choose_length(self) -> float:
        rng = self.world.rng
        of_any_magnitude = MAX_DELAY_SECONDS ** rng.random()
        if self.row == "outage":
            short = 5.0
        else:
            short = min(self.world.worker.lease * 2 * rng.random(), MAX_DELAY_SECONDS)
        return rng.choice([MAX_DELAY_SECONDS, MAX_DELAY_SECONDS, of_any_magnitude, short])

    def delay(self, process: Process, position: str, length: float) -> float:
        """Either makes one statement slow and returns its delay, or pauses the whole process."""
        self.end += length
        if position == "reply" or (position == "before" and self.world.rng.random() < 0.5):
            return length
        process.paused_until = self.end
        return 0

    def crash(self, process: Process) -> None:
        self.world.end(process, "crashes")
        self.awaits_recovery = len(self.world.added) == 1 and self.world.rng.random() < 0.5
        self.is_watching = self.awaits_recovery

    def close_session(self, process: Process, session: Session | None) -> None:
        candidates = [session] if session else [each for each in process.sessions if each.is_open]
        if candidates:
            self.world.rng.choice(candidates).close()

    def begin_outage(self, process: Process, length: float) -> None:
        self.end += length
        self.refused = range(SLOTS) if self.world.rng.random() < 0.5 else [process.slot]
        for other in self.world.living_processes():
            if other.slot in self.refused:
                for session in other.sessions:
                    session.close()
        self.world.schedule(length, self.end_outage)

    def end_outage(self) -> None:
        self.refused = ()
        self.world.note_change()
        self.world.log("the outage ends")

    def shut_down(self, process: Process) -> None:
        world = self.world
        if not process.on_sigterm:
            world.end(process, "is ended by SIGTERM")
            return
        process.on_sigterm()
        self.end += GRACE_SECONDS
        reason = "is killed after the grace period"
        world.schedule(GRACE_SECONDS, lambda: world.end(process, reason))
