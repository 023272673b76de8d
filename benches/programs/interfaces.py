"""Says how each interface of Rowlock is asked to check two copies of the program `claim`.

The programs for the packages print their result in the format of `rowlock run --format json`.
"""

import json
import os
import sys
from dataclasses import dataclass, field
from pathlib import Path

from inputs import NEVER

HERE = Path(__file__).parent.resolve()
PACKAGES = HERE.parent.parent / "packages"

INTERFACES = ("command", "cargo", "pytest", "node")


@dataclass(frozen=True)
class Invocation:
    command: list[str]
    variables: dict[str, str] = field(default_factory=dict)


def rust_test(name: str) -> list[str]:
    """Returns the command with which `cargo test` would run this test of closure.rs."""
    return [str(Path(os.environ["CLOSURE"]).absolute()), "--exact", "--no-capture", name]


def check_claim(
    interface: str,
    rowlock: str,
    setup: Path,
    options: list[str],
    *,
    statements: int,
    has_race: bool,
) -> Invocation:
    """Returns the invocation of a check in which each copy first sends `statements` queries."""
    if interface == "command":
        program = [sys.executable, str(HERE / "claim.py"), str(statements), str(int(has_race))]
        run = [rowlock, "run", "--format=json", f"--setup={setup}", f"--never={NEVER}"]
        return Invocation([*run, *options, "--", *program])
    html = None
    if interface != "cargo" and options[-1].startswith("--html="):
        # These packages pass that option themselves, and have a parameter for its path.
        *options, last = options
        html = last.removeprefix("--html=")
    check = {
        "html": html,
        "setup": str(setup),
        "never": NEVER,
        "options": options,
        "statements": statements,
        "has_race": has_race,
    }
    variables = {"CHECK": json.dumps(check)}
    if interface == "cargo":
        return Invocation(rust_test("claim"), variables)
    if interface == "node":
        test = ["node", "--test", "--test-reporter=spec", str(HERE / "claim_test.cjs")]
        return Invocation(test, variables)
    plugins = ["-p", "rowlock.pytest_plugin", "-p", "no:cacheprovider"]
    variables |= {
        "PYTHONPATH": str(PACKAGES / "python" / "src"),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    test = [sys.executable, "-m", "pytest", "-qs", *plugins, str(HERE / "claim_test.py")]
    return Invocation(test, variables)
