"""Carries texts from a check to the end of pytest's output, which hides what a passing test prints.

Each text becomes a property of the test's report. Unlike a variable, such a property also arrives
from the workers of pytest-xdist.
"""

import sys

NOTICE = "rowlock_notice"
PARTIAL_PASS = "rowlock_no_violation"
REPORT = "rowlock_report"
REMINDER = "rowlock_reminder"

# The properties of the running test, or `None` if pytest is running none.
properties: list[tuple[str, object]] | None = None


def announce(kind: str, text: str) -> None:
    """Adds `text` to the summary. Without pytest, only a reminder is shown, on standard error."""
    if properties is not None:
        properties.append((kind, text))
    elif kind == REMINDER:
        print(f"rowlock: {text}", file=sys.stderr)
