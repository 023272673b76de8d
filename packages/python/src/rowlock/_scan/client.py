"""The connection from a test process to the ``rowlock scan --capture`` process.

Both sides send one JSON object per line over a Unix socket.
``pipeline/src/scan/suite/protocol.rs`` describes the messages.
"""

from __future__ import annotations

import _socket
import contextlib
import json
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from rowlock._scan.guard import is_interruption, text_of

# These are bound at import time, because a test may replace the attributes of modules by mocks.
_Socket = _socket.socket
_encode, _decode = json.JSONEncoder().encode, json.JSONDecoder().decode

SOCKET = "scan"
_STATE_TIMEOUT_SECONDS = 120


class ScanError(Exception):
    """The ``rowlock`` process has answered a message with an error, or cannot be reached."""


class Client:
    """A connection to the ``rowlock`` process.

    It is opened on first use, and opened again if an exception has interrupted an exchange.

    Attributes:
        directory: Contains the socket of ``rowlock``, and those of the forks that replay requests.
        owner: The ID of the process whose end makes those forks exit. That is the test runner that
            the user has started, or ``rowlock`` if it has started the tests again.
        filter: The seccomp filter that each fork installs, if ``rowlock`` can supervise the system
            calls of the fork's children.
        is_confined: Whether ``rowlock`` redirects the file changes of those children to copies.
        failure: The reason why ``rowlock`` cannot be reached, once the connection has been lost.
    """

    def __init__(self, directory: Path, owner: int) -> None:
        self.directory, self.owner = directory, owner
        self.failure: str | None = None
        self.filter: list[int] | None = None
        self.is_confined = False
        self._socket: _socket.socket | None = None
        self._input = bytearray()
        self._greeting: dict[str, Any] = {}

    def greeting(self) -> dict[str, Any]:
        """Returns the first message from ``rowlock``, which says what to record and how."""
        with self._connection(_STATE_TIMEOUT_SECONDS):
            return self._greeting

    def target(self) -> str | None:
        """Returns the kind of database that the user has chosen with ``--on``, if any."""
        return self.greeting()["database"]  # type: ignore[no-any-return]

    def send(
        self, message: Mapping[str, object], answer: Callable[[Any], object] | None = None
    ) -> Any:
        """Sends a message to ``rowlock``, and returns its reply.

        Before it replies, ``rowlock`` may ask questions, for example for the rows of a query.
        `answer` is called with each of them. The exchange has a timeout only if `answer` is given,
        since the reply to another message may have to wait for races to finish.

        An exception from `answer` is sent as an error, with the name of its class. That name is
        omitted for a `ScanError`, whose text is already written for the user.

        Raises:
            ScanError: If the reply is an error, or the connection is lost.
        """
        with self._connection(_STATE_TIMEOUT_SECONDS if answer else None) as socket:
            while True:
                socket.sendall(_encode(message).encode() + b"\n")
                reply = self._receive(socket)
                if "ask" not in reply or answer is None:
                    break
                try:
                    message = {"ok": answer(reply)}
                except Exception as error:
                    if is_interruption(error):
                        raise
                    kind = "" if isinstance(error, ScanError) else f"{type(error).__name__}: "
                    message = {"error": kind + text_of(error).strip()}
        if "ok" not in reply:
            raise ScanError(reply.get("error"))
        return reply["ok"]

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket, self._input = None, bytearray()

    @contextlib.contextmanager
    def _connection(self, timeout: float | None) -> Iterator[_socket.socket]:
        if self.failure:
            raise ScanError(self.failure)
        try:
            if self._socket is None:
                self._socket = _Socket(_socket.AF_UNIX)
                self._socket.settimeout(_STATE_TIMEOUT_SECONDS)
                self._socket.connect(f"{self.directory}/{SOCKET}")
                greeting = self._greeting = self._receive(self._socket)
                self.filter = greeting["filter"]
                self.is_confined = greeting["confined"]
            self._socket.settimeout(timeout)
            yield self._socket
        except BaseException as error:
            self.close()
            # A test's time limit may raise `TimeoutError` here. That is an `OSError` too, but it
            # has to reach the test, and does not mean that the connection was lost.
            if is_interruption(error) or not isinstance(error, (OSError, ValueError)):
                raise
            self.failure = (
                f"the connection to rowlock was lost ({error}); if no error above says why, please "
                "report this as a bug in Rowlock"
            )
            raise ScanError(self.failure) from None

    def _receive(self, socket: _socket.socket) -> Any:
        while (end := self._input.find(b"\n")) < 0:
            if not (data := socket.recv(1 << 16)):
                raise ConnectionError("it has closed the connection")
            self._input += data
        line = self._input[:end].decode()
        del self._input[: end + 1]
        return _decode(line)
