"""The server that forks a Python process on request."""

import os
import select
import subprocess
import sys

import pytest

from rowlock import _fork_server


@pytest.mark.skipif(sys.platform != "linux", reason="needs pidfd_open")
def test_an_exit_needs_no_polling_in_a_python_without_pidfd_open(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        descriptor = _fork_server._exit_descriptor(child.pid)
        assert select.select([descriptor], [], [], 0)[0] == []
    assert select.select([descriptor], [], [], 0)[0] == [descriptor]
    os.close(descriptor)
