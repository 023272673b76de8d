"""Runs a command, and measures the CPU time and the peak memory of all its processes."""

import contextlib
import ctypes
import os
import re
import resource
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36

# The memory is read at most this often, and for at most a twentieth of the time.
SAMPLE_SECONDS = 0.005

# A command that waits instead of computing is stopped after this multiple of its CPU time limit.
WALL_TIME_FACTOR = 20

# An interrupted command gets this much time to stop its servers.
GRACE_SECONDS = 10


@dataclass(frozen=True)
class Usage:
    cpu_seconds: float
    peak_bytes: int
    # This is `None` if the command has reached the time limit.
    exit_code: int | None
    stdout: str
    stderr: str


def read(path: str) -> str:
    """Returns the text of a file in /proc, which is empty if its process has ended."""
    try:
        return Path(path).read_text(errors="replace")
    except OSError:
        return ""


def descendants(pid: int) -> list[int]:
    found = []
    with contextlib.suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            for child in map(int, read(f"{thread}/children").split()):
                found += [child, *descendants(child)]
    return found


def memory_bytes(pid: int) -> int:
    """Returns a process's share of the memory that no file backs, such as the heap."""
    rollup = read(f"/proc/{pid}/smaps_rollup")
    sizes = re.findall(r"^Pss_(?:Anon|Shmem): +(\d+) kB", rollup, re.MULTILINE)
    return 1024 * sum(map(int, sizes))


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of a running process, and of the children that it has waited for."""
    # These are the fields 14 to 17 in proc_pid_stat(5). The second field may contain spaces.
    ticks = read(f"/proc/{pid}/stat").rpartition(")")[2].split()[11:15]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def reaped_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def adopt_orphans() -> None:
    """Makes this process the parent of each descendant whose own parent ends, so that it counts."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "cannot adopt orphaned processes")


def end_all(process: subprocess.Popen[bytes]) -> None:
    """Ends the command if it is still running, and everything that it has left behind."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(GRACE_SECONDS)
    while remaining := descendants(os.getpid()):
        for pid in remaining:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()
        with contextlib.suppress(ChildProcessError):
            os.wait()


def watch(process: subprocess.Popen[bytes], limit_seconds: float) -> int:
    """Waits until the command ends or reaches its limit. Returns its peak memory in bytes."""
    deadline = time.monotonic() + WALL_TIME_FACTOR * limit_seconds
    peak = 0
    while process.poll() is None and time.monotonic() < deadline:
        start = time.process_time()
        tree = descendants(os.getpid())
        peak = max(peak, sum(map(memory_bytes, tree)))
        if sum(map(cpu_seconds, tree)) > limit_seconds:
            break
        time.sleep(max(SAMPLE_SECONDS, 20 * (time.process_time() - start)))
    return peak


def measure(
    command: Sequence[str], directory: Path, variables: Mapping[str, str], limit_seconds: float
) -> Usage:
    """Runs `command` for at most `limit_seconds` of CPU time. The caller may have no children."""
    adopt_orphans()
    before = reaped_seconds()
    with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
        process = subprocess.Popen(
            command,
            cwd=directory,
            env={**os.environ, **variables},
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            process_group=0,
        )
        try:
            peak = watch(process, limit_seconds)
            exit_code = process.poll()
        finally:
            end_all(process)
        stdout.seek(0)
        stderr.seek(0)
        return Usage(reaped_seconds() - before, peak, exit_code, stdout.read(), stderr.read())
