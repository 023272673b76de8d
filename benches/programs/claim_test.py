"""Runs the check that the variable CHECK describes under pytest. See interfaces.py."""

import json
import os
from pathlib import Path

from rowlock import Explorer

from claim import claim


def test_claim(rowlock: Explorer) -> None:
    check = json.loads(os.environ["CHECK"])

    def worker(url: str) -> None:
        claim(url, check["statements"], has_race=check["has_race"])

    rowlock.setup(Path(check["setup"])).process(worker, count=2).never("twice", check["never"])
    if check["html"]:
        rowlock.html(check["html"])
    result = rowlock.options(*check["options"]).check()
    print(result.report)
    case = {"type": "case", "verdict": result.verdict, "program_runs": result.program_runs}
    print(json.dumps({**case, "counts": dict(result.counts)}))
