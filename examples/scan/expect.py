"""Checks the JSON report of a scan against the `Race:` comments in the source of an example.

Usage: python expect.py REPORT [SOURCE]

Without a source, the report must have no finding.
"""

import json
import sys
from pathlib import Path

KINDS = {
    "deadlock": "error",
    "double refund": "twice",
    "limit exceeded": "twice",
    "lost update": "lost",
    "unique violation": "error",
}

expected = []
for source in map(Path, sys.argv[2:]):
    for number, line in enumerate(source.read_text().splitlines(), 1):
        if race := line.partition(" Race: ")[2]:
            kind = KINDS[race]
            confirmation = "same result" if kind == "error" else "confirmed"
            expected.append((source.name, number, kind, confirmation))
    assert len(expected) == len(KINDS)

*objects, summary = map(json.loads, Path(sys.argv[1]).read_text().splitlines())
found = []
for each in objects:
    if each["type"] == "raced":
        continue
    assert each["type"] == "finding", f"a race was not completed: {each}"
    assert each["level"] == "error" and each["fails"], each
    blame = each["blame"][0]
    place = blame["check"]["location"]
    reported = "check" if each["rule"] == "check-then-insert" else "act"
    assert each["location"] == blame[reported]["location"], each
    found.append((Path(place["file"]).name, place["line"], each["kind"], each["confirmation"]))
assert sorted(found) == expected, f"expected {expected}, found {sorted(found)}"
assert summary["raced"] >= len(KINDS) and summary["exit_code"] == bool(expected), summary
print(summary["message"])
