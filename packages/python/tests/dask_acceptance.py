"""Compares a Dask cluster of two worker processes with a single machine. `.ci/deep` runs this.

The reports of the given scenarios must be the same bytes, also if a worker is killed midway, and
several seeds must find the bug in a lease queue of 8 workers and 8 jobs. ``ROWLOCK_BIN`` selects
the executable.
"""

import argparse
import json
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil

from rowlock import find_binary
from rowlock.dask import _connect, check

REPORT = ["--format", "json", "--steps"]
QUEUE = Path(__file__).resolve().parents[3] / "docs/examples/large-queue.toml"
STAGES = ["same", "killed", "seeds"]


def single_machine(arguments):
    # With several threads, the counts of a large search can vary.
    environment = os.environ | {"ROWLOCK_THREADS": "1"}
    command = [find_binary(), "check", *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, env=environment).stdout


def compare(result, expected):
    """Asserts that a JSON report is the expected one, and returns its objects."""
    actual, wanted = result.stdout.splitlines(), expected.decode().splitlines()
    for ours, theirs in zip(actual, wanted, strict=False):
        assert ours == theirs, f"on the cluster:\n{ours}\non one machine:\n{theirs}"
    assert len(actual) == len(wanted), result.stderr
    objects = [json.loads(line) for line in actual]
    assert result.returncode == objects[-1]["exit_code"]
    return objects


def kill_a_worker_midway(client, shards, done):
    """Kills a worker that is running a shard, once a third of the shards have finished."""

    def finished(dask_scheduler):
        tasks = dask_scheduler.tasks.values()
        return sum(task.state == "memory" and task.prefix.name == "shard" for task in tasks)

    workers = [psutil.Process(pid) for pid in client.run(os.getpid).values()]
    while not done.wait(0.05):
        if client.run_on_scheduler(finished) < shards // 3:
            continue
        for worker in workers:
            if children := worker.children():
                worker.kill()
                return worker, children[0]
    raise AssertionError("the check ended before a worker could be killed")


def with_a_killed_worker(client, arguments, shards=24):
    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        killer = pool.submit(kill_a_worker_midway, client, shards, done)
        try:
            result = check(arguments, scheduler=client, shards=shards, capture_output=True)
        finally:
            done.set()
        worker, shard = killer.result()
    assert not worker.is_running()
    assert not shard.is_running() or shard.status() == psutil.STATUS_ZOMBIE
    return result


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("paths", nargs="+", help="scenario files or directories")
    parser.add_argument(
        "--reference",
        type=Path,
        help=f"the output of `rowlock check PATH... {' '.join(REPORT)}`; is created if missing",
    )
    parser.add_argument("--only", choices=STAGES, action="append", help="run only this stage")
    options = parser.parse_args()
    stages, arguments = options.only or STAGES, [*options.paths, *REPORT]

    if options.reference and options.reference.exists():
        expected = options.reference.read_bytes()
    elif stages != ["seeds"]:
        expected = single_machine(arguments)
        if options.reference:
            options.reference.write_bytes(expected)

    with _connect(None, 2) as client:
        for stage in stages:
            client.wait_for_workers(2)
            start = time.monotonic()
            if stage == "seeds":
                seeds = [
                    os.path.relpath(QUEUE),
                    "--variant=",
                    "--seed=1-4",
                    "--random=100",
                    *REPORT,
                ]
                result = check(seeds, scheduler=client, capture_output=True)
                objects = compare(result, single_machine(seeds))
                found = [o for o in objects if o.get("property") == "a job is finished once"]
                assert found, objects
                outcome = f"{len(found)} of 4 found the bug"
            else:
                if stage == "killed":
                    result = with_a_killed_worker(client, arguments)
                else:
                    result = check(arguments, scheduler=client, capture_output=True)
                summary = compare(result, expected)[-1]
                outcome = f"{summary['cases']} cases, {summary['violated']} counterexamples"
            print(f"ok: {stage}: {outcome} ({time.monotonic() - start:.0f} s)", flush=True)


if __name__ == "__main__":
    main()
