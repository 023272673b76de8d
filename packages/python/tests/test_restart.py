"""Restarts each real server, and compares what a client sees with a simulated outage."""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pymysql
import pytest
from prerequisites import require

from rowlock import find_binary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the supervisor")

CLIENT = [sys.executable, str(Path(__file__).with_name("restart_client.py"))]
SETUP = [
    "CREATE TABLE job (id int PRIMARY KEY)",
    "CREATE TABLE gate (id int PRIMARY KEY, n int)",
    "CREATE TABLE seen (what text)",
    "INSERT INTO gate VALUES (1, 0)",
]
# The servers refuse to run as root.
USER = "nobody" if os.getuid() == 0 else None


class Server:
    """A real server on a TCP port. Unlike Rowlock's temporary servers, it can be restarted."""

    def __init__(self, name, cleanup):
        servers = subprocess.check_output([find_binary(), "servers"], text=True)
        found = re.findall(rf"^{name} .*?  (/.*)$", servers, re.MULTILINE)
        require(found, f"{name} is not installed")
        programs = Path(found[-1])
        self.cleanup = cleanup
        self.home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        if USER:
            shutil.chown(self.home, USER)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        self.data = self.home / "data"
        self.is_postgres = name == "postgres"
        if self.is_postgres:
            initialize = [programs / "initdb", "--no-sync", "--username=root", self.data]
            self.command = [programs / "postgres", "-D", self.data, "-k", self.home]
            self.command += ["--hot_standby=off", "--fsync=off"]
        else:
            options = ["--no-defaults", f"--datadir={self.data}"]
            if name == "mysql":
                self.command = [programs / "mysqld", *options, "--mysqlx=OFF"]
                initialize = [*self.command, "--initialize-insecure"]
            else:
                self.command = [programs / "mariadbd", *options]
                script = next(programs.parent.glob("*/mariadb-install-db"))
                initialize = [script, *options, f"--basedir={programs.parent}"]
                initialize += ["--auth-root-authentication-method=normal"]
            self.command += [f"--socket={self.home}/socket", "--bind-address=127.0.0.1"]
            self.command += ["--secure-file-priv="]
        subprocess.run(initialize, user=USER, cwd=self.home, check=True)
        scheme, database = ("postgres", "postgres") if self.is_postgres else ("mysql", "queue")
        self.url = f"{scheme}://root@127.0.0.1:{self.port}/{database}"

    def start(self):
        command = [*self.command, f"--port={self.port}"]
        self.process = subprocess.Popen(command, user=USER, cwd=self.home)
        self.cleanup.callback(self.stop)

    def stop(self):
        """Shuts the server down as a service manager does."""
        self.process.send_signal(signal.SIGINT if self.is_postgres else signal.SIGTERM)
        self.process.wait()

    def connect(self):
        while True:
            assert self.process.poll() is None
            try:
                if self.is_postgres:
                    return psycopg.connect(self.url, autocommit=True)
                address = {"host": "127.0.0.1", "port": self.port}
                return pymysql.connect(user="root", autocommit=True, **address)
            except (psycopg.OperationalError, pymysql.OperationalError):
                time.sleep(0.2)


def seen_in_restart(server):
    server.start()
    with server.connect() as admin, admin.cursor() as cursor:
        for sql in SETUP if server.is_postgres else ["CREATE DATABASE queue", "USE queue", *SETUP]:
            cursor.execute(sql)
        environment = {**os.environ, "DATABASE_URL": server.url}
        client = subprocess.Popen(CLIENT, env=environment, stdout=subprocess.PIPE, text=True)
        server.cleanup.enter_context(client)
        server.cleanup.callback(client.kill)
        waiters = (
            "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            if server.is_postgres
            else "SELECT 1 FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'"
        )
        cursor.execute(waiters)
        while not cursor.fetchall():
            assert client.poll() is None
            time.sleep(0.2)
            cursor.execute(waiters)
    server.stop()
    assert client.stdout.readline() == "refused\n"
    if server.is_postgres:
        # This file keeps the server in recovery, so that the client is certain to meet that stage.
        standby = server.data / "standby.signal"
        standby.touch()
        server.start()
        assert client.stdout.readline() == "57P03\n"
        server.stop()
        standby.unlink()
    server.start()
    return client.stdout.readline().strip()


@pytest.mark.long
@pytest.mark.parametrize("name", ["postgres", "mysql", "mariadb"])
def test_a_simulated_outage_looks_like_a_restart(name, tmp_path):
    with ExitStack() as cleanup:
        seen = seen_in_restart(Server(name, cleanup))
    assert seen.startswith("busy=")
    command = [find_binary(), "run", f"--on=sim:{name}", "--count=1", "--rows", ";".join(SETUP)]
    command += ["--enqueue=INSERT INTO job VALUES ({n})", "--never=SELECT what FROM seen"]
    command += ["--at-end=SELECT id FROM job", "--faults=outage", "--max-delay=5s"]
    command += ["--only-series=2", "--", *CLIENT]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert seen in result.stdout, result.stdout + result.stderr
