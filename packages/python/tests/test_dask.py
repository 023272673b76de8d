"""Tests `rowlock.dask` on a real cluster of two worker processes. `dask_acceptance.py` has more."""

import ipaddress
import shutil
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from rowlock import RowlockError, find_binary
from rowlock.dask import _connect, check, main

# The group keeps the tests in one process, so that only one cluster starts.
pytestmark = [pytest.mark.long, pytest.mark.xdist_group("dask")]

EXAMPLES = Path(__file__).resolve().parents[3] / "docs/examples"

COUNTER = """
title = "two increments"
databases = ["postgres"]
setup_file = "../../sql/counter.sql"
process = [{ name = "p", count = 2, step = [{ sql = "UPDATE counter SET n = n + 1" }] }]
never = [{ name = "two", sql = "SELECT n FROM counter WHERE n = 2" }]
"""


@pytest.fixture(scope="module")
def client():
    with _connect(None, 2) as client:
        yield client


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    """Changes to a directory that the workers, which are already running, know nothing about."""
    (tmp_path / ".git").mkdir()
    (tmp_path / "sql").mkdir()
    (tmp_path / "sql/counter.sql").write_text("CREATE TABLE counter AS SELECT 0 AS n")
    (tmp_path / "project/races").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    Path("races/counter.toml").write_text(COUNTER)
    for name in ["job.toml", "billing.toml"]:
        shutil.copy(EXAMPLES / name, "races")


def assert_same_report(arguments, **options):
    alone = subprocess.run([find_binary(), "check", *arguments], capture_output=True, text=True)
    divided = check(arguments, capture_output=True, **options)
    assert (divided.returncode, divided.stdout) == (alone.returncode, alone.stdout)
    return divided


def test_the_report_is_that_of_one_machine(client, monkeypatch, capsys):
    monkeypatch.setenv("ROWLOCK_PLANS", "all")
    arguments = ["races", "--format", "json", "--steps"]
    result = assert_same_report(arguments, scheduler=client.scheduler.address, progress=True)
    assert result.returncode == 1
    assert result.stdout.count('"verdict":"violated"') == 3
    printed = capsys.readouterr()
    assert printed.out == "" and "100% Completed" in printed.err


def test_the_local_cluster_listens_only_on_loopback(client):
    pids = [psutil.Process().pid, *client.run(lambda: psutil.Process().pid).values()]
    assert len(set(pids)) == 3
    sockets = [socket for pid in pids for socket in psutil.Process(pid).net_connections()]
    addresses = {socket.laddr.ip for socket in sockets if socket.status == psutil.CONN_LISTEN}
    assert addresses and all(ipaddress.ip_address(ip).is_loopback for ip in addresses)


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_shard_that_keeps_failing_is_an_error(client):
    # An absolute path is not sent to the workers, and there this one leads nowhere.
    with pytest.raises(RowlockError, match="shard 1/1 ended with status 2"):
        check(["/proc/self/cwd/races/job.toml"], scheduler=client, shards=1)


def test_invalid_arguments_are_reported_before_a_cluster_starts():
    result = check(["missing.toml"], scheduler="tcp://127.0.0.1:1", capture_output=True)
    assert result.returncode == 2 and "missing.toml" in result.stderr
    with pytest.raises(RowlockError, match="--jobs does not apply"):
        check(["races", "--jobs=2"])


def test_the_command_names_the_missing_extra():
    # Without the site module, no installed package can be imported.
    source = Path(sys.modules["rowlock"].__file__).parents[1]
    Path("rowlock").symlink_to(source / "rowlock")
    command = [sys.executable, "-S", "-m", "rowlock.dask", "races"]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 4
    assert result.stderr == "error: Dask is not installed; run `pip install 'rowlock[dask]'`\n"


def test_the_option_jobs_sets_the_size_of_the_local_cluster(monkeypatch, capsys):
    def refuse(n_workers, **_):
        raise OSError(f"no room for {n_workers} processes")

    monkeypatch.setattr("distributed.LocalCluster", refuse)
    monkeypatch.setattr(sys, "argv", ["dask", "races", "--jobs=37"])
    assert main() == 4
    assert "no room for 37 processes" in capsys.readouterr().err
