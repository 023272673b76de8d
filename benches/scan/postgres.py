"""Runs a temporary PostgreSQL server like that of the races."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

# The server refuses to run as root.
USER = "nobody" if os.geteuid() == 0 else None

SETTINGS = ["fsync=off", "full_page_writes=off", "autovacuum=off", "jit=off", "max_connections=400"]


@contextlib.contextmanager
def serving(rowlock: str) -> Iterator[dict[str, str]]:
    """Yields the environment variables with which the plugin `request_times` uses the server."""
    servers = subprocess.check_output([rowlock, "servers"], text=True)
    programs = Path(re.findall(r"^postgres +\w+ [\d.]+ +(/.*)", servers, re.MULTILINE)[0])
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o777)
        options = {"cwd": directory, "user": USER, "stdout": subprocess.DEVNULL}
        initialize = [programs / "initdb", "--no-sync", "-Atrust", "-Uapp", "-EUTF8", "--locale=C"]
        subprocess.run([*initialize, "data"], check=True, **options)
        # Only those who may enter the directory of its socket can connect.
        start = [programs / "postgres", "-Ddata", "-h", "", "-k", f"{directory}/data", "-p", "5432"]
        start += [f"--{setting}" for setting in SETTINGS]
        with subprocess.Popen(start, stderr=subprocess.DEVNULL, **options) as server:
            try:
                status = Path(directory, "data/postmaster.pid")
                while server.poll() is None and not (
                    status.exists() and "ready" in status.read_text()
                ):
                    time.sleep(0.05)
                yield {
                    "DATABASE_URL": "postgresql://",
                    "PGHOST": f"{directory}/data",
                    "PGPORT": "5432",
                    "PGUSER": "app",
                    "PGDATABASE": "postgres",
                    "SERVER_PID": str(server.pid),
                }
            finally:
                server.send_signal(signal.SIGQUIT)
