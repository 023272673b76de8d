"""Identifies the running test and its checks."""

import hashlib
import os
import re
import shlex
import sys
from collections import Counter

_MAY_BE_SECRET = re.compile("://|=")

_checks_per_test: Counter[str] = Counter()


def _current() -> str:
    """Returns the ID of the test that pytest is running, or else an empty string."""
    # The variable has the form `tests/test_shop.py::test_buy (call)`.
    return os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def file_stem(title: str) -> str:
    """Returns a file name without an extension that identifies a check."""
    # The parameters of a test can include a connection string, whose password must not be a part
    # of the name.
    if found := _MAY_BE_SECRET.search(title):
        title = f"{title[: found.start()]}_{_digest(title)[:4]}"
    return re.sub(r"\W+", "_", title)[-100:]


def identify_next_check(title: str) -> list[str]:
    """Returns the options that identify the next check of the test, and are the same in every run.

    Without pytest, the `title` of the check stands for the test.
    """
    test = _current() or title
    _checks_per_test[test] += 1
    number = _checks_per_test[test]
    # The stem alone is the same for `test[1]` and `test[-1]`.
    name = f"{file_stem(test)} {_digest(test)[:4]} {number}"
    options = [f"--test-name={name}", f"--test-command={command()}"]
    file, _, name_in_file = _current().partition("::")
    if name_in_file:
        # By the names of its class and function, the command notices that a test was renamed.
        names = name_in_file.partition("[")[0]
        options += [f"--test-file={file}", f"--test-id={names} {_digest(name_in_file)} {number}"]
    return options


def command() -> str:
    """Returns the command that runs the test again, or else the current script."""
    test = _current()
    if not test:
        return shlex.join(["python", sys.argv[0]])
    # Parameters that may hold a password are left out, as in `file_stem`.
    return shlex.join(["pytest", test.partition("[")[0] if _MAY_BE_SECRET.search(test) else test])
