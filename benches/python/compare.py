"""Times Rowlock and frontrun on a correct job queue with three workers.

See benches/README.md.
"""

import argparse
import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
from importlib import metadata
from pathlib import Path

import psycopg

import job_queue

HERE = Path(__file__).resolve().parent


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the rowlock executable")
    parser.add_argument(
        "--url", help="a database whose name ends in _rowlock (default: start a temporary server)"
    )
    parser.add_argument(
        "--seconds", type=float, default=60, help="frontrun's limit in each mode (default: 60)"
    )
    parser.add_argument(
        "--workload",
        choices=job_queue.WORKLOADS,
        default="claim",
        help="each worker claims one job (default), or drains the queue",
    )
    parser.add_argument(
        "--preemption-bound", type=int, help="limit frontrun's search (default: exhaustive)"
    )
    return parser.parse_args()


@contextlib.contextmanager
def temporary_server(binary):
    """Starts the newest PostgreSQL that Rowlock can find, without durability."""
    listing = subprocess.check_output([binary, "servers"], text=True)
    servers = re.findall(r"^postgres +PostgreSQL (\d+)\S* +(/.+)$", listing, re.MULTILINE)
    if not servers:
        sys.exit("no PostgreSQL was found; run ./provision postgres-18, or pass --url")
    _, programs = max(servers, key=lambda server: int(server[0]))
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    # The server refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o1777 if user else 0o700)

        def run(program, *arguments):
            command = [Path(programs, program), "-D", "data", *arguments]
            subprocess.run(command, cwd=directory, user=user, stdout=subprocess.DEVNULL, check=True)

        run("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--no-locale", "-EUTF8")
        options = f"-F -h 127.0.0.1 -p {port} -k ''"
        run("pg_ctl", "start", "--log=data/log", f"--options={options}")
        try:
            yield f"postgresql://postgres@127.0.0.1:{port}/postgres"
        finally:
            run("pg_ctl", "stop", "--mode=immediate")


@contextlib.contextmanager
def given_server(url):
    with psycopg.connect(url) as connection:
        if not connection.info.dbname.endswith("_rowlock"):
            sys.exit("the benchmark drops a table, so the database's name must end in _rowlock")
    yield url


def time_rowlock(arguments):
    """Times a whole pytest process, including its imports."""
    environment = {
        **os.environ,
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": str(HERE.parents[1] / "packages/python/src"),
        "ROWLOCK_BIN": str(arguments.binary.resolve()),
        "WORKLOAD": arguments.workload,
    }
    command = [sys.executable, "-m", "pytest", "--quiet", "--capture=no", HERE / "job_queue.py"]
    command += ["-p", "rowlock.pytest_plugin", "-p", "no:cacheprovider"]
    start = time.monotonic()
    subprocess.run(command, env=environment, check=True)
    return time.monotonic() - start


def time_frontrun(arguments, url, execution):
    """Times only frontrun's search, not the start of Python or of the server."""
    command = [sys.executable, HERE / "with_frontrun.py"]
    options = {
        "execution": execution,
        "preemption_bound": arguments.preemption_bound,
        "total_timeout": arguments.seconds,
    }
    if execution == "process":
        options["reuse_workers"] = True
    else:
        command.insert(0, Path(sys.executable).with_name("frontrun"))
    request = json.dumps({"url": url, "workload": arguments.workload, "options": options})
    output = subprocess.check_output(command, input=request, text=True)
    return json.loads(output.splitlines()[-1])


def main():
    arguments = parse_arguments()
    rowlock_seconds = time_rowlock(arguments)
    server = given_server(arguments.url) if arguments.url else temporary_server(arguments.binary)
    with server as url:
        results = {mode: time_frontrun(arguments, url, mode) for mode in ("process", "thread")}

    print(f"\n{job_queue.WORKERS} workers, workload {arguments.workload}")
    print(f"{'rowlock, pytest fixture':32}{rowlock_seconds:7.2f} s  exhausted")
    for mode, result in results.items():
        outcome = "finished" if result["seconds"] < arguments.seconds else "reached the limit"
        if result["failure"]:
            outcome = "failed"
        name = f"frontrun {metadata.version('frontrun')}, {mode} mode"
        print(f"{name:32}{result['seconds']:7.2f} s  {outcome}, {result['executions']} executions")
        if result["failure"]:
            reason = textwrap.fill(result["failure"], 96, max_lines=3)
            print(textwrap.indent(reason, "    "))
    times = [result["seconds"] for result in results.values() if not result["failure"]]
    if not times:
        sys.exit("frontrun failed in both modes, so there is no ratio")
    bound = "" if min(times) < arguments.seconds else "more than "
    ratio = min(*times, arguments.seconds) / rowlock_seconds
    print(f"ratio to frontrun's faster mode: {bound}{ratio:.1f}")


if __name__ == "__main__":
    main()
