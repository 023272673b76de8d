"""Runs one check with a fixed environment, and reads its report."""

import json
import os
import py_compile
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent

# With --test-name, the JSON includes each counterexample as text. The default of --program-timeout
# is short enough for a busy machine to reach it.
OPTIONS = ["--format=json", "--test-name=baseline", "--verbose", "--program-timeout=2min"]

# The name of the file to which a check writes its histories, if they are requested.
HISTORIES = "histories"

# A check inherits few variables, because any other could change what its programs do.
INHERITED_VARIABLES = ["HOME", "ROWLOCK_SERVERS"]
VARIABLES = {
    "LANG": "C.UTF-8",
    "ROWLOCK_FIXES": "never",
    "ROWLOCK_REAL_SERVER": "never",
    "ROWLOCK_THREADS": "1",
}


class Failure(Exception):
    """A check could not be run to its end."""


class CpuLimitReached(Failure):
    def __init__(self, cpu: float) -> None:
        super().__init__(f"it was stopped after {cpu:.0f} CPU seconds")
        self.cpu = cpu


@dataclass
class Command:
    """The arguments of Rowlock, and where to run it."""

    arguments: list[str]
    directory: Path
    # The directories that precede the caller's in PATH.
    path: list[Path]
    variables: dict[str, str] = field(default_factory=dict)


def worker_check(
    directory: Path, driver: str, enqueue: str, options: list[str], arguments: list[str]
) -> Command:
    """Returns the check of worker.py and schema.sql in a directory.

    Installs the light driver there as the module `driver`. The `options` are for Rowlock, and the
    `arguments` are for the worker.
    """
    module = directory / f"site-packages/{driver}.py"
    module.parent.mkdir(exist_ok=True)
    shutil.copy(HERE / "family/light_driver.py", module)
    # A program that Rowlock confines cannot save bytecode.
    py_compile.compile(str(module), doraise=True)
    words = ["run", "--setup", "schema.sql", "--enqueue", enqueue, "--handled", "job {n} handled"]
    words += [*options, "--", "python3", "worker.py", *arguments]
    path = [Path(sys.executable).parent]
    return Command(words, directory, path, {"PYTHONPATH": str(module.parent)})


@dataclass
class Output:
    """What one run of Rowlock has produced. The texts name no directory of this machine."""

    code: int
    cpu: float
    json: str
    errors: str
    html: str
    histories: str

    def objects(self, kind: str) -> list[dict[str, Any]]:
        objects = map(json.loads, self.json.splitlines())
        return [each for each in objects if each["type"] == kind]

    def case(self) -> dict[str, Any]:
        """Returns the result of the only case, unless Rowlock has failed with an error."""
        if len(self.objects("case")) != 1 or self.code in (2, 4, 5):
            raise Failure(f"exit code {self.code}:\n{self.errors}")
        return self.objects("case")[0]


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yields a directory for `execute`. Its subdirectory `check` is for the files of the check."""
    with tempfile.TemporaryDirectory(prefix="workers-") as temporary:
        scratch = Path(temporary).resolve()
        # If Rowlock runs as root, it starts a real server as another user.
        scratch.chmod(0o755)
        (scratch / "check").mkdir()
        yield scratch


def tree_cpu(pid: int) -> float:
    """Returns the CPU seconds that a process and its descendants have used so far."""
    process = Path(f"/proc/{pid}")
    try:
        fields = (process / "stat").read_text().rpartition(")")[2].split()
        children = " ".join(file.read_text() for file in process.glob("task/*/children"))
    except OSError:
        return 0
    # These are utime, stime, cutime and cstime. The last two cover the children that have ended.
    seconds = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    return seconds + sum(tree_cpu(int(child)) for child in children.split())


def wait(process: subprocess.Popen[bytes], timeout: float, cpu_limit: float | None) -> float:
    """Waits for a process to end, and returns its CPU seconds. Kills it at either limit."""
    deadline = time.monotonic() + timeout
    while not (ended := os.wait4(process.pid, os.WNOHANG))[0]:
        # After a gentler signal, Rowlock would report a verdict that the real time has decided.
        if cpu_limit is not None and (cpu := tree_cpu(process.pid)) > cpu_limit:
            process.kill()
            process.wait()
            raise CpuLimitReached(cpu)
        if time.monotonic() > deadline:
            os.kill(process.pid, signal.SIGKILL)
        time.sleep(0.25)
    _, status, usage = ended
    process.returncode = os.waitstatus_to_exitcode(status)
    return usage.ru_utime + usage.ru_stime


def execute(
    command: Command, rowlock: Path, scratch: Path, timeout: float, cpu_limit: float | None = None
) -> Output:
    path = [*command.path, rowlock.parent, os.environ["PATH"]]
    variables = {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
    variables |= VARIABLES | command.variables
    variables |= {"PATH": os.pathsep.join(map(str, path)), "TMPDIR": str(scratch / "tmp")}
    (scratch / "tmp").mkdir()
    files = [scratch / name for name in ("output", "errors", "report.html", HISTORIES)]
    subcommand, *rest = command.arguments
    with files[0].open("w") as output, files[1].open("w") as errors:
        process = subprocess.Popen(
            [rowlock, subcommand, *OPTIONS, "--html", files[2], *rest],
            cwd=command.directory,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
        )
    cpu = wait(process, timeout, cpu_limit)
    if process.returncode < 0:
        raise Failure(f"signal {-process.returncode} ended it after {cpu:.0f} CPU seconds")
    texts = [file.read_text() if file.exists() else "" for file in files]
    texts = [text.replace(str(scratch), "$SCRATCH").replace(str(ROOT), "$ROOT") for text in texts]
    return Output(process.returncode, cpu, *texts)


def text_report(output: Output) -> str:
    """Joins the texts in the JSON. Rowlock prints only one format, and a second run costs twice."""
    lines = [f"exit code {output.code}"]
    for case in output.objects("case"):
        lines += [case["found"], case.get("detail", ""), case.get("faults", {}).get("text")]
        for row in case.get("faults", {}).get("rows", []):
            lines += [f"note on {row['fault']}: {note}" for note in row.get("notes", {}).values()]
        lines += [f"note: {note}" for note in case.get("notes", [])]
        lines += case.get("explanation", [])
        lines += [f"{key}: {case[key]}" for key in ("scope", "counts", "live") if key in case]
    lines += ["\n" + each["text"] for each in output.objects("counterexample")]
    return "".join(line + "\n" for line in lines if line)


def keep_reports(stem: Path, output: Output) -> None:
    stem.parent.mkdir(parents=True, exist_ok=True)
    texts = {"txt": text_report(output), "jsonl": output.json, "html": output.html}
    if output.histories:
        texts["histories"] = output.histories
    for extension, text in texts.items():
        Path(f"{stem}.{extension}").write_text(text)
