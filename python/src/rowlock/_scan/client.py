"""The client of ``rowlock scan --capture``, whose protocol is in ``pipeline/src/scan``."""

from __future__ import annotations

import _socket
import contextlib
import json
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from rowlock._scan.guard import is_interruption, text_of

# Bound here, since tests replace the attributes of modules.
_Socket = _socket.socket
_encode, _decode = json.JSONEncoder().encode, json.JSONDecoder().decode

SOCKET = "scan"
_STATE_TIMEOUT_SECONDS = 120


class ScanError(Exception):
    """The command has refused a message, or cannot be reached."""


class Client:
    """A connection that is opened on first use, and again after an interrupted exchange.

    Attributes:
        directory: Holds the sockets of the command and of the forks.
        owner: The process whose end makes the forks exit.
        filter: The seccomp filter for a paused fork, if the command can supervise its children.
        is_confined: Whether the command gives those children a private view of the files.
        failure: Why the command cannot be reached, once that has happened.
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
        """Returns the first message of the command, which describes this pass."""
        with self._connection(_STATE_TIMEOUT_SECONDS):
            return self._greeting

    def target(self) -> str | None:
        """Returns the database that ``--on`` names."""
        return self.greeting()["database"]  # type: ignore[no-any-return]

    def send(
        self, message: Mapping[str, object], answer: Callable[[Any], object] | None = None
    ) -> Any:
        """Returns the final reply. Only a message that leads to questions has a time limit."""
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
                    message = {"error": f"{type(error).__name__}: {text_of(error).strip()}"}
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
            # The `TimeoutError` of a test's time limit is an `OSError` too.
            if is_interruption(error) or not isinstance(error, (OSError, ValueError)):
                raise
            self.failure = f"the connection to rowlock was lost ({error})"
            raise ScanError(self.failure) from None

    def _receive(self, socket: _socket.socket) -> Any:
        while (end := self._input.find(b"\n")) < 0:
            if not (data := socket.recv(1 << 16)):
                raise ConnectionError("it has closed the connection")
            self._input += data
        line = self._input[:end].decode()
        del self._input[: end + 1]
        return _decode(line)
