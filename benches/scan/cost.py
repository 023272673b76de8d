"""Runs a Python test command, and divides its CPU time between the races and everything else.

Usage: cost.py COMMAND...

It samples all threads of the command and of its descendants with Linux's ``perf``. The result goes
to standard output, and the command's own output to standard error.
"""

import collections
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass

SAMPLES_PER_SECOND = 100


@dataclass
class Thread:
    """A thread, with the part of the scan to which its time and that of its children belongs."""

    part: str

    def start(self, *, is_process: bool) -> "Thread":
        """Returns a new thread or process that this thread has started."""
        # A test runner forks to pause a request, and that fork forks again for the races.
        children = {"tests": "forks", "reruns": "forks", "forks": "races"} if is_process else {}
        return Thread(children.get(self.part, self.part))

    def rename(self, name: str) -> None:
        """Notes that the thread has changed its name, or has executed another program."""
        if self.part == "races" or name == "racer":
            self.part = "races"
        elif name == "rowlock":
            self.part = "rowlock"
        elif self.part == "rowlock" and name.startswith("python"):
            self.part = "reruns"
        elif self.part == "forks":
            # The test runner has forked in order to run a program.
            self.part = "tests"


def divide(events: Iterable[str]) -> dict[str, float]:
    """Returns the CPU seconds of each part, given the lines of ``perf script``."""
    threads: dict[str, Thread] = collections.defaultdict(lambda: Thread("tests"))
    samples: collections.Counter[str] = collections.Counter()
    for event in map(str.strip, events):
        if found := re.search(r"PERF_RECORD_FORK\((\d+):(\d+)\):\(\d+:(\d+)\)", event):
            process, thread, parent = found.groups()
            threads[thread] = threads[parent].start(is_process=process == thread)
        elif found := re.search(r"PERF_RECORD_COMM(?: exec)?: (.*):\d+/(\d+)", event):
            threads[found[2]].rename(found[1])
        elif event.isdigit():
            samples[threads[event].part] += 1
    return {part: round(count / SAMPLES_PER_SECOND, 1) for part, count in samples.items()}


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        data = f"{directory}/perf.data"
        record = ["perf", "record", "--quiet", "--no-buildid", "--event=cpu-clock", "-o", data]
        record += [f"--freq={SAMPLES_PER_SECOND}", "--", *sys.argv[1:]]
        status = subprocess.run(record, stdout=sys.stderr, check=False).returncode
        script = ["perf", "script", "--show-task-events", "--fields=tid", "-i", data]
        print(json.dumps(divide(subprocess.check_output(script, text=True).splitlines())))
    return status


if __name__ == "__main__":
    sys.exit(main())
