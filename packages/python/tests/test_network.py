"""Checks that functions cannot reach the user's own database."""

import contextlib
import http.server
import os
import socket
import subprocess
import sys
import tempfile
import threading
import urllib.request
from urllib.parse import urlsplit

import psycopg
import pytest
from test_explorer import INCREMENT, increment, two

from rowlock import Explorer, RowlockError, _network


def value(url):
    with psycopg.connect(url) as connection:
        return connection.execute("SELECT n FROM counter").fetchone()[0]


def test_a_url_that_was_read_earlier_is_denied(own_server):
    own = own_server()
    advice = [f"denied access to 127.0.0.1:{urlsplit(own).port}", "after_fork"]

    def ignores_the_error(url):
        with contextlib.suppress(psycopg.OperationalError):
            increment(own)
        increment(url)

    failed = two(Explorer(), lambda: increment(own)).check()
    ignored = two(Explorer(), ignores_the_error).check()
    assert (failed.verdict, ignored.verdict) == ("incomplete", "incomplete")
    with pytest.raises(RowlockError) as setup:
        two(Explorer(), increment).setup_command(lambda: increment(own)).check()
    for report in [failed.report, ignored.report, str(setup.value)]:
        assert all(part in report for part in advice), report
    assert value(own) == 100
    Explorer().process(lambda: increment(own), allow_network=True).check()
    assert value(own) > 100


def test_a_call_of_a_function_is_an_event():
    class Stub(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(204)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Stub) as stub:
        threading.Thread(target=stub.serve_forever, daemon=True).start()
        address = f"http://localhost:{stub.server_port}"

        def notify(url):
            increment(url)
            urllib.request.urlopen(f"{address}/mail", b'{"to": "a", "token": "s3cret"}').close()

        explorer = two(Explorer(), notify, allow_services=[address])
        report = explorer.at_most_once("one mail", "POST /mail *").assert_violated().report
        stub.shutdown()
    assert '`POST /mail {"to": "a"' in report and "s3cret" not in report


def test_a_child_of_a_function_is_denied_a_unix_socket(rowlock, own_server):
    with tempfile.TemporaryDirectory() as directory:
        own = own_server(f"--socket={directory}")
        script = "import socket; socket.socket(socket.AF_UNIX).connect('.s.PGSQL.5432')"
        command = ["sh", "-c", '"$@"; exit', "sh", sys.executable, "-IS", "-c", script]
        result = two(rowlock, lambda: subprocess.run(command, cwd=directory, check=True)).check()
        assert "denied access to .s.PGSQL.5432" in result.report
        assert value(own) == 100


@pytest.mark.usefixtures("real_server")
def test_the_same_applies_on_a_real_server(rowlock, own_server):
    own = own_server()

    def migrate():
        with contextlib.suppress(psycopg.OperationalError):
            increment(own)

    result = two(rowlock, lambda: increment(own)).setup_command(migrate).on("postgres").check()
    assert result.verdict == "incomplete" and "after_fork" in result.detail
    assert "the setup command was denied access" in result.report
    assert value(own) == 100


def test_an_inherited_connection_is_unusable_and_unharmed(rowlock, own_server):
    with psycopg.connect(own_server(), autocommit=True) as connection:

        def worker():
            with connection:
                connection.execute(INCREMENT)

        result = two(rowlock, worker).check()
        assert result.verdict == "incomplete" and "`after_fork`" in result.report
        assert connection.execute("SELECT n FROM counter").fetchone() == (100,)


def test_an_inherited_socket_still_blocks_in_the_parent(rowlock, request):
    left, right = socket.socketpair()
    request.addfinalizer(lambda: socket.setdefaulttimeout(None))
    socket.setdefaulttimeout(86_400)
    with left, right:
        two(rowlock, increment).check()
        assert os.get_blocking(left.fileno())


def test_nothing_reaches_a_worker_through_an_inherited_pipe(rowlock):
    reader, writer = os.pipe()

    def enqueue(url):
        increment(url)
        os.write(writer, b"job")

    with pytest.raises(RowlockError, match="wrote to a pipe"):
        two(rowlock, enqueue).check()
    os.close(writer)
    with open(reader, "rb") as jobs:
        assert jobs.read() == b""


@pytest.mark.parametrize(("lengths", "is_goodbye"), [([22, 19], True), ([29], False)])
def test_closing_an_encrypted_connection_is_no_request(lengths, is_goodbye):
    records = (b"\x17\x03\x03\0" + bytes([length]) + bytes(length) for length in lengths)
    assert _network._is_goodbye(b"".join(records)) == is_goodbye


@pytest.mark.parametrize(("method", "verdict"), [("execute", "incomplete"), ("close", "holds")])
def test_a_lost_request_on_an_inherited_connection_is_reported(own_server, method, verdict):
    with psycopg.connect(own_server(), autocommit=True) as connection:

        def worker(url):
            with contextlib.suppress(psycopg.OperationalError):
                connection.execute(INCREMENT) if method == "execute" else connection.close()
            increment(url)

        assert two(Explorer(), worker).check().verdict == verdict
        assert connection.execute("SELECT n FROM counter").fetchone() == (100,)


def test_a_function_that_cannot_be_confined_is_not_called(rowlock, monkeypatch, tmp_path):
    monkeypatch.setenv("ROWLOCK_SUPERVISOR", "off")
    with pytest.raises(RowlockError, match="ROWLOCK_UNCONFINED=1"):
        two(rowlock, lambda: (tmp_path / "ran").touch()).check()
    assert not (tmp_path / "ran").exists()
