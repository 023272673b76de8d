"""Runs ``rowlock check`` on a Dask cluster. Needs the extra ``rowlock[dask]``.

Each task is one ``rowlock check --shard``, and ``rowlock merge`` prints the report on the client.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import logging
import os
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import CancelledError
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rowlock._binary import find_binary
from rowlock._result import RowlockError

if TYPE_CHECKING:
    from distributed import Client

__all__ = ["check"]

# A check is divided into shards, each of which is one Dask task. Small shards balance the load, and
# little work is lost when a worker dies. But each shard has to load every input file.
_SHARDS_PER_THREAD = 8
# An adaptive cluster has no workers until there are tasks, so its size is no guide.
_SHARDS_MIN = 32
_SHARDS_MAX = 65535
_RETRIES = 2
_ENVIRONMENT_ERROR = 4

# The options of `rowlock check` that concern the report. They are passed to `rowlock merge`, which
# combines the results of the shards, and not to the shards themselves.
_REPORT_OPTIONS = ("--format", "--html", "--write-schedules", "--color", "--fail-on")
_REPORT_FLAGS = (
    "--steps",
    "--timings",
    "--confirm",
    "--no-sandbox",
    "--update-baseline",
    "--verbose",
    "-v",
)


def check(
    arguments: Sequence[str | os.PathLike[str]],
    *,
    scheduler: str | Client | None = None,
    jobs: int | None = None,
    shards: int | None = None,
    progress: bool | None = None,
    capture_output: bool = False,
) -> subprocess.CompletedProcess[str]:
    """Runs a check on a cluster, with the report and the exit code of ``rowlock check``.

    Args:
        arguments: The paths and options of ``rowlock check``.
        scheduler: The address of a scheduler, or a client. By default, a cluster is started on this
            machine's loopback interface for the duration of the call.
        jobs: The number of parallel searches on that local cluster. The default is one per core.
        shards: The number of Dask tasks. The default depends on the size of the cluster.
        progress: Whether to draw a progress bar on standard error. The default is to draw one if
            that is a terminal.
        capture_output: Whether to return the report in ``stdout`` and ``stderr``, or to print it.

    Raises:
        RowlockError: If Dask is not installed, the scheduler cannot be reached, or a shard fails
            repeatedly. Invalid arguments or files give a ``returncode`` of 2 instead.
    """
    try:
        import distributed
    except ImportError as error:
        raise RowlockError("Dask is not installed; run `pip install 'rowlock[dask]'`") from error
    if scheduler is not None and jobs is not None:
        raise RowlockError("the number of jobs applies only to a local cluster")
    if not all(count is None or 1 <= count <= _SHARDS_MAX for count in (jobs, shards)):
        raise RowlockError(f"the numbers of jobs and shards must be from 1 to {_SHARDS_MAX}")

    search, report = _split([os.fspath(argument) for argument in arguments])
    # With --update-baseline, the file need not exist yet.
    options = (each for each in report if each.startswith("--baseline="))
    named_baseline = [each for each in options if os.path.exists(each.partition("=")[2])]
    binary = str(find_binary())
    command = [binary, "check", "--describe-tasks", *search, *named_baseline]
    stderr = subprocess.PIPE if capture_output else None
    described = subprocess.run(command, stdout=subprocess.PIPE, stderr=stderr, text=True)
    if described.returncode != 0:
        return described
    description = json.loads(described.stdout)
    # Pass the baseline file explicitly, since a worker may lack the settings file that names it.
    if baseline := description["baseline"]:
        description["files"].append(baseline)
        search.append(f"--baseline={baseline}")
    if progress is None:
        progress = sys.stderr.isatty() and not {"-q", "--quiet"} & set(search)

    try:
        with _connect(scheduler, jobs) as client:
            contents = _run_shards(client, search, description, shards, progress)
    except (OSError, ValueError, distributed.KilledWorker, CancelledError) as error:
        raise RowlockError(f"the cluster could not run the check: {error}") from error

    with tempfile.TemporaryDirectory(prefix="rowlock-") as directory:
        files = [Path(directory, f"{number}.shard") for number in range(1, len(contents) + 1)]
        for file, content in zip(files, contents, strict=True):
            file.write_bytes(content)
        command = [binary, "merge", *report, *map(str, files)]
        return subprocess.run(command, capture_output=capture_output, text=True)


def _split(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Divides the arguments between the ``rowlock check`` of each shard and ``rowlock merge``."""
    search: list[str] = []
    report: list[str] = []
    rest = iter(arguments)
    for argument in rest:
        name, has_value, _ = argument.partition("=")
        if name in ("--jobs", "--threads", "--shard", "--shard-file"):
            raise RowlockError(
                f"{name} does not apply to a shard on Dask, which has one core; "
                "set `jobs` or `shards` for the whole check instead"
            )
        if name == "--baseline":
            report.append(argument if has_value else f"{name}={next(rest, '')}")
        elif name in _REPORT_OPTIONS:
            report += [argument] if has_value else [argument, next(rest, "")]
        elif argument in _REPORT_FLAGS:
            report.append(argument)
        else:
            search.append(argument)
    report += [flag for flag in ("--allow-programs", "--allow-outside-files") if flag in search]
    return search, report


@contextlib.contextmanager
def _connect(scheduler: str | Client | None, jobs: int | None) -> Iterator[Client]:
    from dask.system import CPU_COUNT
    from distributed import Client, LocalCluster

    if isinstance(scheduler, Client):
        yield scheduler
    elif scheduler is not None:
        with Client(scheduler, set_as_default=False) as client:
            yield client
    else:
        cluster = LocalCluster(
            n_workers=jobs or CPU_COUNT,
            threads_per_worker=1,
            processes=True,
            host="127.0.0.1",
            dashboard_address="127.0.0.1:0",
            scheduler_kwargs={"dashboard": False},
            silence_logs=logging.ERROR,
        )
        with cluster, Client(cluster, set_as_default=False) as client:
            yield client


def _run_shards(
    client: Client,
    arguments: Sequence[str],
    description: dict[str, Any],
    count: int | None,
    progress: bool,
) -> list[bytes]:
    """Runs the parts of a check as Dask tasks, and returns the content of each result file."""
    import distributed

    from rowlock._shard import SEARCH_VARIABLES, Work, run_shard

    if count is None:
        wanted = max(_SHARDS_PER_THREAD * sum(client.nthreads().values()), _SHARDS_MIN)
        count = max(1, min(description["tasks"], wanted, _SHARDS_MAX))
    paths = (path for path in description["files"] if not os.path.isabs(path))
    work = Work(
        arguments=arguments,
        environment={name: os.environ[name] for name in SEARCH_VARIABLES if name in os.environ},
        directory=Path.cwd(),
        # If the scenarios run programs, the files that those need are unknown. No files are sent
        # then, and the workers have to have the client's directory.
        files=None if description["has_programs"] else {p: Path(p).read_bytes() for p in paths},
    )
    with contextlib.ExitStack() as cleanup:
        identifier = uuid.uuid4().hex
        # As the result of a task, the files are sent to each worker once, and unlike scattered data
        # they survive the loss of a worker.
        shared = client.submit(Work, **vars(work), key=f"files-{identifier}")
        futures = [
            client.submit(
                run_shard,
                number,
                count,
                shared,
                key=(f"shard-{identifier}", number),
                priority=-number,
                retries=_RETRIES,
            )
            for number in range(1, count + 1)
        ]
        cleanup.callback(client.cancel, [shared, *futures])
        if progress:
            address = client.scheduler_info()["address"]
            with contextlib.redirect_stdout(sys.stderr):
                distributed.progress(futures, notebook=False, scheduler=address)
                print()
        return list(client.gather(futures))


def main() -> int:
    """Runs ``python -m rowlock.dask``, and returns its exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m rowlock.dask",
        usage="%(prog)s [--scheduler ADDRESS | --jobs N] [--shards N] PATH... [OPTION...]",
        description="Runs `rowlock check` on a Dask cluster. The paths, the other options, the "
        "report and the exit code are those of `rowlock check`.",
        allow_abbrev=False,
    )
    cluster = parser.add_mutually_exclusive_group()
    cluster.add_argument("--scheduler", metavar="ADDRESS", help="use this running scheduler")
    cluster.add_argument(
        "--jobs", metavar="N", type=int, help="number of parallel searches (default: all cores)"
    )
    parser.add_argument("--shards", metavar="N", type=int, help="number of Dask tasks")
    options, arguments = parser.parse_known_args()
    try:
        return check(arguments, **vars(options)).returncode
    except RowlockError as error:
        print(f"error: {error}", file=sys.stderr)
        return _ENVIRONMENT_ERROR


if __name__ == "__main__":
    sys.exit(main())
