"""The states of a real database and the steps between them, each of which is executed only once.

Many orders of two programs send the same statement in the same state of the database. A server
cannot return to an earlier state, so a new step may require replaying the steps that led there.
"""

from __future__ import annotations

from typing import NamedTuple

from generator import Pair
from instances import ERROR
from servers import SESSIONS, Replies, Server, WouldWait, changes_session


class Skipped(Exception):
    """The outcomes of a pair cannot be enumerated, for the reason in the message."""


class TooLarge(Skipped):
    """The enumeration has reached a limit."""


class Step(NamedTuple):
    """A call of the method of `Server` with this name."""

    method: str
    session: int
    arguments: tuple = ()

    @property
    def sql(self) -> str:
        return self.arguments[0] if self.arguments else ""


class History(NamedTuple):
    """What determines a state of the database. Steps with equal histories lead to the same state.

    Whenever no session holds a lock or a snapshot, the history starts again from the rows.
    """

    rows: tuple
    openings: tuple[tuple[Step, ...], ...]
    """For each session, the statements such as BEGIN since its last transaction."""
    active: frozenset[int] = frozenset()
    """The sessions that may hold a lock or a snapshot for their transaction."""
    changed: frozenset[int] = frozenset()
    """The sessions that may hold an advisory lock or a setting."""
    ordered: tuple = ()
    """The earlier steps with their replies."""
    unordered: tuple = ()
    """The latest steps, sorted by session. They have succeeded in open transactions without
    waiting, so other sessions have not seen them, and their order across sessions is irrelevant."""


class DatabaseState:
    """A state of the database. Each exists once, so states are compared by their identity."""

    def __init__(self, server: Server, rows: tuple, history: History, path: tuple) -> None:
        self.rows = rows
        self.blockers = dict(server.blockers)
        """See `Server.blockers`."""
        self.in_transaction = frozenset(filter(server.in_transaction, SESSIONS))
        self.history = history
        self.path: tuple[tuple[Step, Replies], ...] = path
        self.successors: dict[Step, tuple[DatabaseState, Replies] | None] = {}


class Database:
    """The states of a server that the programs of one pair have reached."""

    def __init__(self, server: Server, pair: Pair, steps_max: int) -> None:
        self.steps_max = steps_max
        """The number of distinct steps after which `after` raises `TooLarge`."""
        self._server = server
        self._states: dict[History, DatabaseState] = {}
        self._steps = 0
        server.prepare(pair)
        server.restore()
        rows = server.rows()
        self.initial = self._state(rows, History(rows, ((),) * len(SESSIONS)), ())
        self._current: DatabaseState | None = self.initial

    def after(self, state: DatabaseState, step: Step) -> tuple[DatabaseState, Replies] | None:
        """Returns the state after a step and the replies, or `None` if the step has to wait."""
        if step not in state.successors:
            history = state.history
            is_new = not history.openings[step.session]
            is_new &= step.session not in history.active | history.changed
            is_idle = step.method == "close" and is_new
            state.successors[step] = (state, {}) if is_idle else self._execute(state, step)
        return state.successors[step]

    def _state(self, rows: tuple, history: History, path: tuple) -> DatabaseState:
        if history not in self._states:
            self._states[history] = DatabaseState(self._server, rows, history, path)
        return self._states[history]

    def _call(self, step: Step) -> Replies:
        return getattr(self._server, step.method)(step.session, *step.arguments)

    def _go_to(self, state: DatabaseState) -> None:
        if self._current is state:
            return
        self._server.close_all()
        self._server.restore()
        for step, replies in state.path:
            if self._call(step) != replies:
                raise Skipped("the server has answered the same statements in two ways")

    def _execute(self, state: DatabaseState, step: Step) -> tuple[DatabaseState, Replies] | None:
        self._steps += 1
        if self._steps > self.steps_max:
            raise TooLarge(f"the database has more than {self.steps_max} distinct steps")
        self._go_to(state)
        self._current = None
        try:
            replies = self._call(step)
        except WouldWait:
            return None
        rows = self._server.rows()
        history = self._extended(state, step, replies, rows)
        self._current = self._state(rows, history, (*state.path, (step, replies)))
        return self._current, replies

    def _extended(self, state: DatabaseState, step: Step, replies: Replies, rows: tuple) -> History:
        """Returns the history after a step that the server has just executed in `state`."""
        server = self._server
        history = state.history
        session = step.session
        openings = list(history.openings)
        is_alone = replies.keys() == {session} and server.blockers == state.blockers
        is_local = is_alone and not changes_session(step.sql)
        was_open = session in state.in_transaction
        if not was_open and step.sql.startswith(("BEGIN", "SET")) and "IMMEDIATE" not in step.sql:
            openings[session] += (step,)
            return history._replace(openings=tuple(openings))
        if is_local and not was_open and not openings[session] and step.sql.startswith("SELECT"):
            return history

        entry = (session, step, openings[session], tuple(sorted(replies.items())))
        openings[session] = ()
        active = frozenset(filter(server.in_transaction, history.active | {session}))
        changed = history.changed | {session} if changes_session(step.sql) else history.changed
        if step.method == "close":
            changed -= {session}
        if not active and not changed:
            return History(rows, tuple(openings))
        history = history._replace(openings=tuple(openings), active=active, changed=changed)
        is_private = step.sql.startswith(("SELECT", "INSERT", "UPDATE", "DELETE"))
        if is_local and is_private and session in active and replies[session] != ERROR:
            unordered = sorted((*history.unordered, entry), key=lambda each: each[0])
            return history._replace(unordered=tuple(unordered))
        return history._replace(ordered=(*history.ordered, history.unordered, entry), unordered=())
