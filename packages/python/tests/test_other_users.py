"""Tests that another user of the machine cannot use Rowlock's sockets."""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from urllib.parse import urlsplit

import pytest

from rowlock import find_binary
from rowlock._scan import peer

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0 or not shutil.which("setpriv"),
    reason="only root can act as another user, with Linux's setpriv",
)

AS_NOBODY = ["setpriv", "--reuid=nobody"]

# Asks for TLS at the port in `$0` or `PGPORT`, and prints the answer, which is one letter.
GREET = r"""
exec 3<>/dev/tcp/127.0.0.1/${PGPORT:-$0}
printf '\0\0\0\10\4\322\26\57' >&3
head -c1 <&3
"""


def greet(port, prefix=()):
    command = [*prefix, "bash", "-c", GREET, str(port)]
    environment = {"PATH": os.environ["PATH"]}
    return subprocess.run(command, env=environment, capture_output=True).stdout


def test_a_server_answers_only_its_own_user(own_server):
    port = urlsplit(own_server()).port
    assert greet(port, AS_NOBODY) == b""
    assert greet(port) in (b"S", b"N")


def test_a_unix_socket_in_a_shared_directory_is_private(own_server):
    with tempfile.TemporaryDirectory() as directory:
        own_server(f"--socket={directory}")
        assert os.stat(f"{directory}/.s.PGSQL.5432").st_mode & 0o777 == 0o600


def test_the_port_of_a_program_refuses_another_user(tmp_path):
    (tmp_path / "setup.sql").write_text("CREATE TABLE counter (n int)")
    command = [find_binary(), "run", "--setup=setup.sql", "--", *AS_NOBODY, "bash", "-c", GREET]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert result.stderr.count("rejected a connection from another user") == 1, result


@pytest.mark.parametrize("has_diagnostics", [True, False])
@pytest.mark.parametrize("prefix", [[], AS_NOBODY])
def test_a_paused_fork_recognizes_its_own_user(prefix, has_diagnostics, monkeypatch):
    if not has_diagnostics:
        monkeypatch.setattr(peer, "_ask_kernel", lambda *_: None)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        script = f"exec cat 3<>/dev/tcp/127.0.0.1/{listener.getsockname()[1]}"
        with subprocess.Popen([*prefix, "bash", "-c", script], stdin=subprocess.PIPE):
            connection, _ = listener.accept()
            assert peer.is_own_user(connection) == (not prefix)
        with connection:
            assert not peer.is_own_user(connection)
