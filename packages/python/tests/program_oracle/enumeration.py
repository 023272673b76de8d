"""Enumerates the outcomes of a pair of programs by trying every order on a real database.

An *outcome* is the final rows of the tables, including the row in which each program stores what it
has seen. Rowlock's outcomes must include those of `BoundedRuns`, which follows the bounds that the
guides promise, and must be among those of `UnboundedRuns`, in which anything can be slow.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple

from client import Reply
from generator import FAULTS, Pair
from instances import ERROR, START, TIMER, Input, Instance, Request, time_of_day
from servers import deadlocked
from states import Database, DatabaseState, Step, TooLarge

RUN_STATES_MAX = 300_000
"""The number of states of the programs and the database after which a pair is skipped."""

_PROCESSES = (0, 1)
_POOLED_SESSIONS = (0, 1)
_SPARE_SESSION = 4

# The time by which the clock passes a deadline. Rowlock cannot distinguish closer times.
_MARGIN_MS = 20

Outcomes = dict[str, list[str]]
"""Each outcome, with the moves of one run that has it."""


class Delay(Enum):
    """The ways in which one request can be slow, while other processes continue."""

    SLOW = "is slow"
    """Time passes and timers fire before the server executes the request and replies. This includes
    a pause of the process before the request, and a late start."""
    OVERTAKEN = "is overtaken"
    """No time passes, but the process gets the replies to its later requests first."""


class Held(NamedTuple):
    """The request that is being delayed."""

    process: int
    request: Request
    delay: Delay


class Orphan(NamedTuple):
    """A session whose connection has been dropped, and the request that may still reach it."""

    session: int
    request: Request | None


class State(NamedTuple):
    """A state of a run. Connection `c` of process `p` has the index `2 * p + c` in the tuples."""

    database: DatabaseState
    instances: tuple[Instance | None, ...]
    """`None` for a process that has ended or crashed."""
    sessions: tuple[int | None, ...]
    """The session of each connection. Behind a pooler, it is `None` between transactions."""
    lines: tuple[str, ...] = ()
    """The sorted rows of the table `result`."""
    time_ms: int = 0
    due_ms: tuple[int | None, ...] = (None, None)
    """When the timer of each process expires."""
    began_ms: tuple[int, ...] = (0, 0, 0, 0)
    """When the transaction of each connection began, which is the value of `now()` in it."""
    deadlines_ms: frozenset[int] = frozenset()
    """The future times at which a lease may end."""
    new_waiters: tuple[int, ...] = ()
    """The sessions that have begun to wait for a lock since the clock last moved, in that order."""
    delays: int = 0
    held: Held | None = None
    faults: int = 0
    killed: int | None = None
    """The connection whose session is terminated, if its process has not noticed that yet."""
    orphan: Orphan | None = None


Move = tuple[tuple, State]
"""The words that describe a move, and the state after it."""


def _with(values: tuple, index: int, value: object) -> tuple:
    return (*values[:index], value, *values[index + 1 :])


def _connection(process: int, request: Request) -> int:
    return 2 * process + request.connection


class Runs(ABC):
    """The effects of moves. A subclass decides which moves are allowed."""

    def __init__(self, pair: Pair, database: Database, instances: list[Instance]) -> None:
        self._pair = pair
        self._database = database
        self._instances = tuple(instances)
        self._reads_clock = bool(pair.lease_seconds)

    @abstractmethod
    def _moves(self, state: State) -> Iterator[Move]:
        """Yields the moves that are allowed in a state."""

    def outcomes(self, delays: int, faults: int) -> Outcomes:
        """Returns the outcomes of all runs with at most this number of delays and of faults."""
        sessions = (None,) * 4 if self._pair.family == "pooler" else (0, 1, 2, 3)
        faults = faults if self._pair.family in FAULTS else 0
        first = State(self._database.initial, self._instances, sessions)
        first = first._replace(delays=delays, faults=faults)
        origins: dict[State, tuple[State, tuple] | None] = {first: None}
        stack = [(first, self._moves(first))]
        outcomes = {}
        while stack:
            parent, moves = stack[-1]
            words, state = next(moves, (None, None))
            if state is None:
                stack.pop()
            elif state not in origins:
                origins[state] = (parent, words)
                if any(state.instances) or state.orphan:
                    stack.append((state, self._moves(state)))
                elif (outcome := _outcome(state)) not in outcomes:
                    outcomes[outcome] = _describe(origins, state)
                if len(origins) > RUN_STATES_MAX:
                    raise TooLarge(f"the runs have more than {RUN_STATES_MAX} states")
        return outcomes

    def _requests(self, state: State, process: int) -> Iterator[Request]:
        """Yields the unanswered requests of a process that wait for no lock, the oldest first."""
        instance = state.instances[process]
        for request in instance.requests if instance else ():
            if not state.database.blockers.get(state.sessions[_connection(process, request)]):
                yield request

    def _has_waited(self, state: State, process: int, request: Request) -> bool:
        return state.sessions[_connection(process, request)] in state.database.blockers

    def _steps(self, state: State, process: int, request: Request) -> Iterator[Move]:
        """Yields the ways in which the server can execute or continue a request."""
        connection = _connection(process, request)
        words = ("ab"[process], request)
        if state.killed == connection and request is not START:
            yield words, self._deliver(state._replace(killed=None), connection, ERROR)
        elif request.sql is None:
            yield words, self._deliver(_record(state, request), connection, Reply((), 1))
        elif self._has_waited(state, process, request):
            yield (*words, "continues"), self._call(state, "resume", state.sessions[connection])
        elif state.sessions[connection] is not None:
            if after := self._execute(state, connection, request):
                yield words, after
        else:
            for session in _POOLED_SESSIONS:
                if session not in state.sessions:
                    lent = state._replace(sessions=_with(state.sessions, connection, session))
                    yield (*words, "in session", session), self._execute(lent, connection, request)

    def _execute(self, state: State, connection: int, request: Request) -> State | None:
        session = state.sessions[connection]
        sql = request.sql
        if self._reads_clock:
            # The server's clock cannot be set, so a constant takes its place.
            if session not in state.database.in_transaction:
                state = state._replace(began_ms=_with(state.began_ms, connection, state.time_ms))
            sql = sql.replace("now()", f"timestamptz '{time_of_day(state.began_ms[connection])}'")
        return self._call(_record(state, request), "execute", session, sql, request.values)

    def _call(self, state: State, method: str, session: int, *arguments: object) -> State | None:
        """Takes a step in the database, and passes the replies to the processes."""
        result = self._database.after(state.database, Step(method, session, arguments))
        if result is None:
            return None
        database, replies = result
        waiters = [each for each in (*state.new_waiters, session) if each in database.blockers]
        waiters = sorted(set(waiters), key=lambda each: (each == session, waiters.index(each)))
        state = state._replace(database=database, new_waiters=tuple(waiters))
        for each, reply in replies.items():
            if each in state.sessions and (method != "close" or each != session):
                state = self._deliver(state, state.sessions.index(each), reply)
        return state

    def _deliver(self, state: State, connection: int, reply: Reply | str) -> State:
        process, number = divmod(connection, 2)
        is_pooled = self._pair.family == "pooler"
        if is_pooled and state.sessions[connection] not in state.database.in_transaction:
            state = state._replace(sessions=_with(state.sessions, connection, None))
        return self._give(state, process, number, reply)

    def _give(self, state: State, process: int, connection: int, reply: Reply | str) -> State:
        """Lets a process react to an input."""
        before = state.instances[process]
        after = before.after(Input(connection, reply, state.time_ms if self._reads_clock else 0))
        if after.has_ended:
            return self._end(state, process)
        if after.timer != before.timer:
            due_ms = state.time_ms + after.timer.length_ms if after.timer else None
            state = state._replace(due_ms=_with(state.due_ms, process, due_ms))
        return self._note_deadlines(
            state._replace(instances=_with(state.instances, process, after))
        )

    def _note_deadlines(self, state: State) -> State:
        """Adds the ends of all leases that a process or the server may compute now."""
        if not self._reads_clock:
            return state
        ends_ms = (state.time_ms + 1000 * each + _MARGIN_MS for each in self._pair.lease_seconds)
        return state._replace(deadlines_ms=state.deadlines_ms.union(ends_ms))

    def _end(self, state: State, process: int) -> State:
        state = state._replace(
            instances=_with(state.instances, process, None),
            due_ms=_with(state.due_ms, process, None),
        )
        for session in state.sessions[2 * process : 2 * process + 2]:
            if session is not None:
                state = self._call(state, "close", session)
        return self._note_deadlines(state)

    def _advance(self, state: State, time_ms: int) -> State:
        deadlines_ms = frozenset(each for each in state.deadlines_ms if each > time_ms)
        return state._replace(time_ms=time_ms, deadlines_ms=deadlines_ms, new_waiters=())

    def _server_moves(self, state: State, victims: list[int]) -> Iterator[Move]:
        """Yields the ends of a deadlock, and the moves of a session that has lost its client."""
        for session in victims:
            yield ("a deadlock aborts session", session), self._call(state, "cancel", session)
        if not state.orphan or state.database.blockers.get(state.orphan.session):
            return
        session, request = state.orphan
        if session in state.database.blockers:
            yield ("the dropped statement continues",), self._call(state, "resume", session)
            return
        if request:
            after = _record(state._replace(orphan=Orphan(session, None)), request)
            if request.sql:
                after = self._call(after, "execute", session, request.sql, request.values)
            yield ("the dropped statement arrives",), after
        after = self._call(state._replace(orphan=None), "close", session)
        yield ("the server notices the drop",), after

    def _faults(self, state: State) -> Iterator[Move]:
        if not state.faults:
            return
        state = state._replace(faults=state.faults - 1)
        for process, instance in enumerate(state.instances):
            if instance is None:
                continue
            name = "ab"[process]
            [request] = instance.requests
            is_waiting = self._has_waited(state, process, request)
            if self._pair.family == "crashes" and not is_waiting:
                yield (name, "crashes"), self._end(state, process)
            if self._pair.family == "kills" and request is not START:
                for number in range(self._pair.connections):
                    if after := self._kill(state, 2 * process + number):
                        yield (name, "loses the session of connection", number), after
            if self._pair.family == "drops" and request is not START and not is_waiting:
                connection = _connection(process, request)
                after = state._replace(
                    orphan=Orphan(state.sessions[connection], request),
                    sessions=_with(state.sessions, connection, _SPARE_SESSION),
                )
                yield (name, request, "is dropped"), self._deliver(after, connection, ERROR)

    def _kill(self, state: State, connection: int) -> State | None:
        session = state.sessions[connection]
        if session not in state.database.blockers:
            return self._call(state, "close", session)._replace(killed=connection)
        # A statement that has got its lock could finish before the signal reaches it.
        if not state.database.blockers[session]:
            return None
        return self._deliver(self._call(state, "close", session), connection, ERROR)


class BoundedRuns(Runs):
    """The runs that Rowlock promises to cover; see "Delays" in docs/reference/faults.md.

    A process gets its replies in the order of its requests, and time passes only while all
    processes wait. Each `Delay` is one exception to these rules. It ends whenever the clock has
    reached a timer or a deadline.
    """

    def _moves(self, state):
        # A search on a server can neither delay a waiter nor choose the victim of a deadlock.
        is_on_server = self._pair.family == "server"
        ready = [(each, first) for each in _PROCESSES if (first := self._next(state, each))]
        if is_on_server:
            ready = [each for each in ready if self._has_waited(state, *each)] or ready
        # A session of PostgreSQL looks for a deadlock only once, soon after it has begun to wait.
        cycle = deadlocked(state.database.blockers)
        victims = [each for each in state.new_waiters if each in cycle]
        for process, request in ready:
            yield from self._steps(state, process, request)
        yield from self._server_moves(state, victims[-1:] if is_on_server else victims)
        yield from self._faults(state)
        if state.held:
            yield ("the delay ends",), state._replace(held=None)
        elif state.delays:
            for process, request in ready:
                yield from self._delays(state, process, request)
        if not ready and not cycle and not state.orphan:
            yield from self._wait(state)

    def _next(self, state: State, process: int) -> Request | None:
        """Returns the request of a process that gets its reply next, unless all have to wait."""
        held = state.held
        for request in self._requests(state, process):
            if not held or (held.process, held.request) != (process, request):
                return request
            if held.delay is not Delay.OVERTAKEN:
                break
        return None

    def _delays(self, state: State, process: int, request: Request) -> Iterator[Move]:
        if self._has_waited(state, process, request):
            return
        kinds = []
        if self._pair.family in ("leases", "sleeps", "idle", "timeouts"):
            kinds.append(Delay.SLOW)
        if len(state.instances[process].requests) > 1:
            kinds.append(Delay.OVERTAKEN)
        for delay in kinds:
            after = state._replace(delays=state.delays - 1, held=Held(process, request, delay))
            yield ("ab"[process], request, delay.value), after

    def _wait(self, state: State) -> Iterator[Move]:
        """Yields the advance of the clock to the next timer or, during a delay, deadline."""
        stops_ms = [due_ms for due_ms in state.due_ms if due_ms is not None]
        if held := state.held:
            # Keeping a second request of the process waiting would be a second delay.
            if held.delay is Delay.OVERTAKEN or len(state.instances[held.process].requests) > 1:
                return
            stops_ms += state.deadlines_ms
        assert stops_ms or held, "the generated programs never wait forever"
        if stops_ms:
            state = self._advance(state, min(stops_ms))
            for process in _PROCESSES:
                if state.due_ms[process] == state.time_ms:
                    state = self._give(state, process, 0, TIMER)
            yield ("the clock advances to", state.time_ms / 1000, "s"), state


class UnboundedRuns(Runs):
    """The runs that can occur if any request or timer may be late.

    The length of a timer then matters only to programs that read the clock. For those, `delays`
    limits how often the clock jumps past a deadline.
    """

    def _moves(self, state):
        for process in _PROCESSES:
            for request in self._requests(state, process):
                yield from self._steps(state, process, request)
            if (due_ms := state.due_ms[process]) is not None:
                is_later = self._reads_clock and due_ms > state.time_ms
                after = self._advance(state, due_ms) if is_later else state
                yield (
                    ("ab"[process], "has a timer that fires"),
                    self._give(after, process, 0, TIMER),
                )
        yield from self._server_moves(state, deadlocked(state.database.blockers))
        yield from self._faults(state)
        for time_ms in sorted(state.deadlines_ms) if state.delays else ():
            after = self._advance(state._replace(delays=state.delays - 1), time_ms)
            yield ("the clock advances to", time_ms / 1000, "s"), after


def _record(state: State, request: Request) -> State:
    """Adds the row for the table `result` that a request inserts, if any."""
    if request.line is None:
        return state
    return state._replace(lines=tuple(sorted((*state.lines, request.line))))


def _outcome(state: State) -> str:
    """Returns an outcome as a text, such as `a:0,1 b:1,error t1=2 t2=1 u1=0`."""
    rows = [f"{table}{key}={value}" for table, key, value, *_ in state.database.rows]
    return " ".join(sorted([*state.lines, *rows]))


def lacks_result(outcome: str) -> bool:
    """Returns whether a process has no row in the table `result`, as in `b:1 t1=2 t2=1 u1=0`."""
    return outcome.count(":") < len(_PROCESSES)


def _describe(origins: dict, state: State) -> list[str]:
    """Returns the moves that have led to a state."""

    def text(word: object) -> str:
        if not isinstance(word, Request):
            return str(word)
        if word.sql is None:
            return f"(result {word.line})" if word.line else "(start)"
        return f"`{word.sql}`" + "".join(f" [{value}]" for value in word.values)

    moves = []
    while origin := origins[state]:
        state, words = origin
        moves.append(" ".join(map(text, words)))
    return moves[::-1]
