"""Tests that a forked function gets the virtual clock on a kernel that restricts /proc/PID/mem."""

import errno
import os
import sys
import time
from pathlib import Path

import psycopg
import pytest


def is_vdso_writable():
    lines = Path("/proc/self/maps").read_text().splitlines()
    return any("w" in line.split()[1] for line in lines if line.endswith("[vdso]"))


@pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")
def test_the_clock_is_virtual_if_the_kernel_forces_no_write(rowlock, monkeypatch):
    def unforced_write(descriptor, *arguments, write=os.pwrite):
        if os.readlink(f"/proc/self/fd/{descriptor}").endswith("/mem") and not is_vdso_writable():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return write(descriptor, *arguments)

    def program(url):
        start = time.time()
        time.sleep(1000)
        assert time.time() - start > 999 and not is_vdso_writable()
        psycopg.connect(url, autocommit=True).execute("UPDATE counter SET n = n + 1")

    monkeypatch.setattr(os, "pwrite", unforced_write)
    rowlock.setup("CREATE TABLE counter AS SELECT 0 AS n").faults("none")
    rowlock.process(program, count=2).assert_holds()
