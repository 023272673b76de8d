"""A scan changes no file and calls no service, whatever the application does.

``.ci/deep unprivileged`` also runs these tests as an ordinary user.
"""

import contextlib
import ctypes
import functools
import hashlib
import json
import os
import shutil
import signal
import socket
import sqlite3
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil
import pytest
from waiting import wait_until_empty

from rowlock import _arch, _confinement, find_binary

pytestmark = pytest.mark.skipif(
    "ROWLOCK_UNCONFINED" in os.environ, reason="programs are not confined"
)

SOURCE = Path(__file__).with_name("scan_effects")

FILE_ROUTES = ["/upload", "/files", "/mode", "/inherited", "/relative"]
PEER_ROUTES = ["/broker", "/pipe", "/signal"]
ROUTES = [*FILE_ROUTES, *PEER_ROUTES, "/harmless"]

# Counts the real-time signals that it gets, which are queued, until its input ends.
SIGNAL_STUB = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
print(flush=True)
sys.stdin.read()
print(len(list(iter(lambda: signal.sigtimedwait([signal.SIGRTMIN], 0), None))))
"""


def forbid_user_namespaces():
    """Makes unshare(2) fail with EPERM, as Docker does."""
    call = _arch.SYSTEM_CALLS["unshare"]
    rules = [(0x20, 0, 0, 0), (0x15, 0, 1, call), (0x06, 0, 0, 0x50001), (0x06, 0, 0, 0x7FFF0000)]
    _confinement.install_filter(b"".join(struct.pack("HBBI", *rule) for rule in rules))


@pytest.fixture(params=["overlay", "landlock"])
def has_overlay(request):
    if request.param == "overlay":
        trial = subprocess.run(["unshare", "--map-root-user", "--mount", "true"], check=False)
        is_available = trial.returncode == 0
    else:
        is_available = ctypes.CDLL(None).syscall(444, 0, 0, 1) > 0
    if not is_available:
        pytest.skip(f"this system has no {request.param}")
    return request.param == "overlay"


class World:
    """A project, and the services beside it."""

    def __init__(self, stack, has_overlay=True):
        # The path of a socket must be short, and a server that root starts must be able to enter.
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        root.chmod(0o755)
        self.project = shutil.copytree(SOURCE, root / "project")
        self.stubs, self.temporary, self.report = root / "stubs", root / "tmp", root / "report"
        self._stack, self._has_overlay = stack, has_overlay
        for directory in [self.stubs, self.temporary, self.project / "uploads"]:
            directory.mkdir()
        for name in ["audit", "jobs"]:
            with contextlib.closing(sqlite3.connect(self.project / f"{name}.sqlite3")) as database:
                database.execute("CREATE TABLE line (text)")
        (self.project / "counter").write_bytes(b"\0")
        (self.project / "countdown").write_bytes(bytes(100))
        (self.project / "countdown").chmod(0o600)

        self._broker = stack.enter_context(socket.socket(socket.AF_UNIX))
        self._broker.bind(str(self.stubs / "broker"))
        self._broker.listen(100)
        self._syslog = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self._syslog.bind(str(self.stubs / "syslog"))
        os.mkfifo(self.stubs / "pipe")
        self._pipe = os.open(self.stubs / "pipe", os.O_RDONLY | os.O_NONBLOCK)
        stack.callback(os.close, self._pipe)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._peer = stack.enter_context(
            subprocess.Popen([sys.executable, "-c", SIGNAL_STUB], **pipes)
        )
        stack.callback(self._peer.kill)
        self._peer.stdout.readline()

    def start(self, command, routes=ROUTES):
        variables = {
            **os.environ,
            "ROUTES": " ".join(routes),
            "STUBS": str(self.stubs),
            "STUB_PID": str(self._peer.pid),
            "TMPDIR": str(self.temporary),
        }
        variables.pop("PYTEST_CURRENT_TEST", None)
        prepare = None if self._has_overlay else forbid_user_namespaces
        process = subprocess.Popen(command, cwd=self.project, env=variables, preexec_fn=prepare)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def tests(self, *options):
        command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider"]
        return [*command, "-q", "suite.py", *options]

    def pytest_scan(self):
        options = ["scan", "on=postgres", "format=json", f"output={self.report}"]
        return self.tests(*(f"--rowlock-{option}" for option in options))

    def server_scan(self):
        routes = [*ROUTES, "/stall", "/folder", "/spool"]
        tables = [f'CREATE TABLE "{route[1:]}" (id text PRIMARY KEY);' for route in routes]
        schema = self.report.with_name("schema.sql")
        schema.write_text("\n".join(tables))
        command = [find_binary(), "scan", "--on=postgres", f"--setup={schema}"]
        command += ["--format=json", f"--output={self.report}"]
        command += [f"--server=exec {sys.executable} server.py"]
        return [*command, "--", sys.executable, "traffic.py"]

    def results(self, kind):
        objects = map(json.loads, self.report.read_text().splitlines())
        own = [each for each in objects if each["type"] == kind and len(each["routes"]) == 1]
        return {each["routes"][0].removeprefix("POST "): each for each in own}

    def files(self):
        """Returns the mode and a digest of each file of the project, except the saved report."""
        return {
            str(path.relative_to(self.project)): (
                path.stat().st_mode,
                path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest(),
            )
            for path in self.project.rglob("*")
            if not path.is_relative_to(self.project / ".rowlock")
        }

    def calls(self):
        """Returns how often each service was used. It can be called only once."""
        counts = {"broker": 0, "syslog": 0}
        for name, stub, take in [
            ("broker", self._broker, lambda: self._broker.accept()[0].close()),
            ("syslog", self._syslog, lambda: self._syslog.recv(100)),
        ]:
            stub.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                while True:
                    take()
                    counts[name] += 1
        counts["pipe"] = len(os.read(self._pipe, 1000))
        counts["signal"] = int(self._peer.communicate()[0])
        return counts

    def processes(self):
        found = psutil.process_iter(["cwd", "name"])
        return [each for each in found if each.info["cwd"] == str(self.project)]

    def wait_until_clean(self):
        wait_until_empty(lambda: self.processes() + os.listdir(self.temporary))


@pytest.fixture
def world(has_overlay, real_server):
    with contextlib.ExitStack() as stack:
        yield World(stack, has_overlay)


@functools.cache
def without_scan(scanned):
    """Returns the files and the calls after the tests of a scan have run alone."""
    with contextlib.ExitStack() as stack:
        world = World(stack)
        routes = (scanned.project / "routes").read_text().split()
        assert world.start(world.tests(), routes).wait() == 0
        return world.files(), world.calls()


def assert_skips_name_their_causes(world):
    skipped, found = world.results("skipped"), world.results("finding")
    causes = {"/broker": "stubs/broker", "/pipe": "stubs/pipe", "/signal": "a signal"}
    assert sorted(skipped) == sorted(causes)
    for route, cause in causes.items():
        assert cause in skipped[route]["reason"]
    assert "trust-service" in skipped["/broker"]["advice"]
    assert "-service" not in skipped["/broker"]["reason"]
    raced = {*found, *(r.removeprefix("POST ") for f in found.values() for r in f["other_routes"])}
    assert set(ROUTES) - set(causes) <= raced


@pytest.mark.parametrize(
    "has_overlay", ["overlay", pytest.param("landlock", marks=pytest.mark.long)], indirect=True
)
def test_a_scan_of_tests_leaves_what_the_tests_alone_leave(world):
    world.start(world.pytest_scan()).wait()
    assert (world.files(), world.calls()) == without_scan(world)
    assert (world.project / "routes").read_text().split() == list(ROUTES)
    assert_skips_name_their_causes(world)
    world.wait_until_clean()


@pytest.mark.long
def test_a_scan_of_a_server_leaves_only_what_the_traffic_writes(world):
    before = world.files()
    world.start(world.server_scan()).wait()
    after = world.files()
    assert after.pop("results") and after == before
    assert set(world.calls().values()) == {0}
    assert_skips_name_their_causes(world)
    world.wait_until_clean()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["pytest", "server"])
def test_a_killed_scan_leaves_nothing(world, kind, monkeypatch):
    before = world.files()
    routes = ["/files", "/harmless", "/stall"]
    scan = world.start(world.pytest_scan() if kind == "pytest" else world.server_scan(), routes)
    # An ordinary run of a race can begin and end between two looks, so one of them stalls.
    while not has_stalled_run(world):
        assert scan.poll() is None
        time.sleep(0.05)
    for process in world.processes():
        with contextlib.suppress(psutil.Error):
            if process.pid == scan.pid or Path(process.exe()).samefile(find_binary()):
                process.send_signal(signal.SIGKILL)
    scan.wait()
    world.wait_until_clean()
    after = world.files()
    if kind == "pytest":
        # The races precede the teardown of the last test, so the kill has prevented that teardown.
        monkeypatch.setenv("EXIT_BEFORE_TEARDOWN", "1")
        assert (after, world.calls()) == without_scan(world)
    else:
        assert after.pop("results") and after == before
        assert set(world.calls().values()) == {0}


@pytest.mark.long
@pytest.mark.parametrize("has_overlay", ["landlock"], indirect=True)
@pytest.mark.parametrize("kind", ["pytest", "server"])
def test_a_scan_does_not_pass_if_the_machine_makes_it_skip_a_request(world, kind):
    command = world.pytest_scan() if kind == "pytest" else world.server_scan()
    # The other two routes have an error page, whose exit code would take precedence.
    (world.project / "rowlock.toml").write_text('fail-on = "violated"')
    assert world.start(command, ["/folder", "/upload", "/harmless"]).wait() == 3
    [skipped] = world.results("skipped").values()
    assert skipped["cause"] == "machine"
    assert "Docker" in skipped["advice"] and "Ubuntu" in skipped["advice"]


# Only the probes that look for a limit give it more than two rows.
CROWDED = """
def register(table):
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        connection.execute(f"INSERT INTO {table} VALUES (gen_random_uuid())")
        if connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0] > 4:
            os.utime("uploads")
    return 201
"""


@pytest.mark.long
@pytest.mark.parametrize("has_overlay", ["landlock"], indirect=True)
def test_a_scan_does_not_pass_if_the_machine_stops_a_probe(world):
    server = world.project / "server.py"
    server.write_text(server.read_text().replace("class Handler", CROWDED + "class Handler"))
    assert world.start(world.server_scan(), ["/upload"]).wait() == 3
    assert world.results("skipped")["/upload"]["cause"] == "machine"


@pytest.mark.long
@pytest.mark.parametrize("has_overlay", ["landlock"], indirect=True)
def test_a_reused_server_finds_no_temporary_file_of_an_earlier_run(world):
    world.start(world.server_scan(), ["/spool"]).wait()
    assert list(world.results("finding")) == ["/spool"]
    summary = json.loads(world.report.read_text().splitlines()[-1])
    # A note would say that the servers remember earlier runs and had to be restarted.
    assert summary["notes"] == []


def has_stalled_run(world):
    return any(process.info["name"] == "stalled" for process in world.processes())


@pytest.mark.long
def test_a_request_that_finds_its_own_file_is_not_taken_to_be_raced(real_server):
    with contextlib.ExitStack() as stack:
        world = World(stack)
        scan = world.start(world.pytest_scan(), ["/once"])
        assert scan.wait() == 3
        reason = world.results("cut-short")["/once"]["reason"]
        assert "wrote `quota` with INSERT in the test, but not when it was sent again" in reason
