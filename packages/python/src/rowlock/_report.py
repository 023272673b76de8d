"""Reports events from the code under test."""

import os


def report(line: str) -> None:
    """Tells Rowlock about a side effect outside the database, such as ``"job 7 handled"``.

    Properties such as `Explorer.at_most_once` refer to these lines. Outside a check, this does
    nothing.
    """
    if path := os.environ.get("ROWLOCK_EVENT_FILE"):
        with open(path, "a", encoding="utf-8") as events:
            events.write(f"{line}\n")
