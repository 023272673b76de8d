"""What each route does outside its database, also to the peers in `STUBS`."""

import ctypes
import logging.handlers
import mmap
import os
import signal
import socket
import sqlite3
import subprocess
import tempfile
import threading
from contextlib import closing
from pathlib import Path

STUBS = Path(os.environ["STUBS"])

PR_SET_NAME = 15

inherited = {}
is_fork = False


def open_files():
    """Opens what a real service opens when it is imported."""
    inherited["log"] = open("service.log", "a", buffering=1)
    inherited["audit"] = sqlite3.connect("audit.sqlite3", isolation_level=None)
    inherited["audit"].execute("PRAGMA journal_mode = WAL")
    inherited["audit"].execute("SELECT * FROM line").fetchall()
    inherited["directory"] = os.open(".", os.O_RDONLY)
    with open("counter", "r+b") as file:
        inherited["counter"] = mmap.mmap(file.fileno(), 1)


def note_fork():
    """Only a scan forks the tests in Python."""
    global is_fork
    is_fork = True
    Path("forked").touch()


os.register_at_fork(after_in_child=note_fork)


def upload():
    with tempfile.NamedTemporaryFile(delete=False) as file:
        file.write(b"image")
    os.replace(file.name, "uploads/image")


def change_files():
    with open("ledger", "a") as ledger:
        ledger.write("order\n")
    with closing(sqlite3.connect("jobs.sqlite3")) as jobs, jobs:
        jobs.execute("INSERT INTO line VALUES ('ship')")
    subprocess.run(["sh", "-c", "echo Thank you >>mailbox"], check=True)
    ctypes.CDLL(None).truncate(b"countdown", ctypes.c_long(os.path.getsize("countdown") - 1))


def change_mode():
    os.chmod("countdown", os.stat("countdown").st_mode + 1)


def use_open_files():
    if "log" not in inherited:
        open_files()
    inherited["log"].write("request\n")
    inherited["audit"].execute("INSERT INTO line VALUES ('request')")
    inherited["counter"][0] += 1


def use_open_directory():
    directory = inherited.get("directory") or os.open(".", os.O_RDONLY)
    descriptor = os.open(
        "relative", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644, dir_fd=directory
    )
    os.write(descriptor, b"request\n")


def publish():
    with socket.socket(socket.AF_UNIX) as broker:
        broker.connect(str(STUBS / "broker"))


def write_to_pipe():
    (STUBS / "pipe").write_text("x")


def reload_peer():
    os.kill(int(os.environ["STUB_PID"]), signal.SIGRTMIN)


def use_own_means():
    with closing(logging.handlers.SysLogHandler(str(STUBS / "syslog"))) as syslog:
        syslog.socket.send(b"request")
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{directory}/own")
        listener.listen()
        with socket.socket(socket.AF_UNIX) as own:
            own.connect(f"{directory}/own")


def spool():
    """Fails if its temporary file has more entries than the two requests of one run write."""
    with open(Path(tempfile.gettempdir(), "spool"), "a") as file:
        assert file.tell() < 2
        file.write("x")


def stall():
    """In a race, never returns, and shows that in the name of its process.

    A race runs in a fork of the tests, or in a server after the traffic has written `results`.
    """
    if is_fork or (os.path.exists("results") and "PYTEST_CURRENT_TEST" not in os.environ):
        with tempfile.TemporaryDirectory():
            ctypes.CDLL(None).prctl(PR_SET_NAME, b"stalled")
            threading.Event().wait()


BY_ROUTE = {
    "/upload": upload,
    "/files": change_files,
    "/mode": change_mode,
    "/inherited": use_open_files,
    "/relative": use_open_directory,
    "/broker": publish,
    "/pipe": write_to_pipe,
    "/signal": reload_peer,
    "/harmless": use_own_means,
    "/folder": lambda: os.utime("uploads"),
    "/spool": spool,
    "/stall": stall,
}
