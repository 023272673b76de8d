"""Compares the outcomes that Rowlock finds for random pairs of programs with a real database's.

The script `run` in this directory starts this module. "An independent oracle for programs" in
docs/internals/soundness.md explains the method.
"""

import argparse
import itertools
import multiprocessing
import os
import random
import shlex
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from typing import NamedTuple

import checks
from enumeration import BoundedRuns, Outcomes, UnboundedRuns, lacks_result
from generator import FAMILIES, Pair, candidates, family_of, start_of
from instances import Instance
from servers import SERVERS, Server
from states import Database, Skipped, TooLarge

SKIPPED_SHARE_MAX = 0.02
"""The check fails if it skips more than this share of the pairs, and more than one pair."""

# One pair in this many gets a second search; see `Comparison.compare`. The number has no common
# factor with that of the families or with the period of `start_of`, so each family has its turn,
# both as commands and as forks.
_SECOND_SEARCH_STRIDE = 7

# The number of sequences of replies and timers with which the programs of a pair may reach their
# ends. Rowlock starts a program twice for each, and that takes most of the time of a comparison.
_ENDINGS_MAX = 12

# The distinct steps of the database that may be needed for the required outcomes of a pair, and for
# its possible ones. The first limit selects another pair, and the second skips the seed.
_REQUIRED_STEPS_MAX = 250
_POSSIBLE_STEPS_MAX = 5000


class Expectation(NamedTuple):
    """The enumerated outcomes of a pair."""

    pair: Pair
    required: Outcomes
    """The outcomes within the documented bounds, which Rowlock must reach."""
    rare: list[str]
    """The required outcomes that need a fault or a delay."""
    possible: list[str]
    """The outcomes that the real database can have, beyond which Rowlock must reach none."""


class Comparison:
    """Compares one pair at a time. Each server is started when a pair first needs it."""

    def __init__(self, resources: ExitStack) -> None:
        self._resources = resources
        self._servers: dict[str, Server] = {}
        self._checkers: dict[str, ProcessPoolExecutor] = {}
        self.rowlock_seconds = 0.0
        """The CPU time that Rowlock and the checked programs have used so far."""

    def enumerate(self, seed: int) -> Expectation:
        """Returns the outcomes of the first pair of a seed that is worth a search.

        Raises:
            Skipped: If the outcomes cannot be enumerated.
        """
        server = self._server(family_of(seed)[1])
        expectations = (_expectation(server, pair) for pair in candidates(seed))
        expectation = next(filter(None, expectations))
        server.close_all()
        return expectation

    def compare(self, expectation: Expectation) -> str | None:
        """Returns a description of Rowlock's disagreement with the enumeration, if there is one."""
        pair, required, rare, possible = expectation
        answer = self._check(checks.all_outcomes, pair, sorted(required), possible)
        if answer.verdict != "holds":
            problem = "Rowlock must reach every required outcome, and only possible ones"
            named = {each: run for each, run in required.items() if f"`{each}`" in answer.report}
            return _describe(problem, answer, named, possible)

        # The first search looks for an outcome in every state. So it cannot tell a process that a
        # fault has kept from storing its results from one that has not finished yet, and its
        # queries keep some reductions from applying.
        unproven = list(filter(lacks_result, rare))
        if not unproven and pair.seed % _SECOND_SEARCH_STRIDE:
            return None
        outcome = random.Random(pair.seed).choice(unproven or rare or sorted(required))
        answer = self._check(checks.one_outcome, pair, outcome)
        if (answer.verdict, answer.property) != ("violated", outcome):
            problem = "Rowlock must find the forbidden outcome with its default bounds"
            return _describe(problem, answer, {outcome: required[outcome]}, possible)
        return None

    def _check(self, check: Callable[..., checks.Answer], pair: Pair, *arguments) -> checks.Answer:
        # Most checked programs are forks of the process that calls Rowlock. That process must not
        # have the threads and connections of the enumeration, and forks faster with one driver.
        if pair.driver not in self._checkers:
            checker = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
            self._checkers[pair.driver] = self._resources.enter_context(checker)
        url = self._server(pair.database).url if pair.family == "server" else None
        answer = self._checkers[pair.driver].submit(check, pair, url, *arguments).result()
        self.rowlock_seconds += answer.cpu_seconds
        return answer

    def _server(self, database: str) -> Server:
        if database not in self._servers:
            self._servers[database] = SERVERS[database](os.environ["ROWLOCK_BIN"], self._resources)
        return self._servers[database]


def _expectation(server: Server, pair: Pair) -> Expectation | None:
    """Returns the outcomes of a pair, or `None` if the pair is too large or would test too little.

    Rowlock has no part in this choice.
    """
    database = Database(server, pair, _REQUIRED_STEPS_MAX)
    instances = [Instance.first(pair, process) for process in (0, 1)]
    bounded = BoundedRuns(pair, database, instances)
    try:
        ordinary = bounded.outcomes(delays=0, faults=0)
        required = bounded.outcomes(delays=1, faults=1)
    except TooLarge:
        return None
    rare = sorted(required.keys() - ordinary.keys())
    # The two serial orders alone give up to two outcomes.
    is_useful = len(required) > 2 if pair.family in ("plain", "server", "pooler") else bool(rare)
    endings = sum(program.count_endings() for program in instances[: len(pair.sources)])
    if not is_useful or endings > _ENDINGS_MAX:
        return None

    database.steps_max = _POSSIBLE_STEPS_MAX
    # During one pause, the clock can pass a deadline before the other process acts, during a sleep
    # of that process, and after its end.
    jumps = 2 + any("sleep" in source for source in pair.sources)
    unbounded = UnboundedRuns(pair, database, instances).outcomes(jumps, faults=1)
    return Expectation(pair, required, rare, sorted(required | unbounded))


def _describe(problem: str, answer: checks.Answer, runs: Outcomes, possible: list[str]) -> str:
    lines = [f"{problem}, but its verdict is `{answer.verdict}`:", "", answer.report, ""]
    for outcome, moves in runs.items():
        lines += [f"The real database has the outcome `{outcome}` after these moves:"]
        lines += [*(f"    {move}" for move in moves), ""]
    return "\n".join([*lines, "The possible outcomes are:", *(f"    {each}" for each in possible)])


def _print_disagreement(pair: Pair, description: str) -> None:
    copies = "Both processes run" if len(pair.sources) == 1 else "The processes a and b run"
    command = ["packages/python/tests/program_oracle/run", os.environ["ROWLOCK_BIN"]]
    command += [f"--first-seed={pair.seed}", "--pairs=1"]
    print(f"\n{copies} this code, with {pair.driver}:\n", *pair.sources, description, sep="\n")
    print(f"\nTo repeat the pair with the seed {pair.seed}, run: {shlex.join(command)}\n")


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run BINARY", description=__doc__.partition("\n")[0])
    parser.add_argument("--first-seed", type=int, default=0, help="the seed of the first pair")
    parser.add_argument(
        "--pairs",
        type=int,
        default=len(FAMILIES),
        help="the number of pairs to compare, not counting skipped ones (default: %(default)s)",
    )
    parser.add_argument("--fail-fast", action="store_true", help="stop at the first disagreement")
    parser.add_argument(
        "--family",
        action="append",
        choices=sorted({family for family, _ in FAMILIES}),
        help="use only the seeds of this family of programs; can be repeated",
    )
    parser.add_argument(
        "--database",
        action="append",
        choices=sorted(SERVERS),
        help="use only the seeds for this database; can be repeated",
    )
    parser.add_argument(
        "--start",
        choices=["command", "fork"],
        help="use only the seeds whose programs are started as commands, or as forks of a function",
    )
    arguments = parser.parse_args()
    if arguments.pairs < 1:
        parser.error("--pairs must be at least 1")
    if not any(_has_selected_family(arguments, seed) for seed in range(len(FAMILIES))):
        parser.error("none of the selected families runs on a selected database")
    return arguments


def _is_selected(arguments: argparse.Namespace, seed: int) -> bool:
    return _has_selected_family(arguments, seed) and arguments.start in (None, start_of(seed))


def _has_selected_family(arguments: argparse.Namespace, seed: int) -> bool:
    family, database = family_of(seed)
    return family in (arguments.family or [family]) and database in (
        arguments.database or [database]
    )


def main() -> int:
    arguments = _parse_arguments()
    sys.stdout.reconfigure(line_buffering=True)
    # Stop the servers in this case too.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    agreed = 0
    disagreed: list[int] = []
    skipped: Counter[str] = Counter()
    skipped_max = max(1, SKIPPED_SHARE_MAX * arguments.pairs)
    with ExitStack() as resources:
        comparison = Comparison(resources)
        for seed in itertools.count(arguments.first_seed):
            is_done = agreed + len(disagreed) >= arguments.pairs
            if is_done or (disagreed and arguments.fail_fast) or skipped.total() > skipped_max:
                break
            if not _is_selected(arguments, seed):
                continue
            title = "seed {}, {} on {}, as {}s".format(seed, *family_of(seed), start_of(seed))
            own_start = time.process_time()
            rowlock_start = comparison.rowlock_seconds
            try:
                expectation = comparison.enumerate(seed)
            except Skipped as reason:
                skipped[str(reason)] += 1
                print(f"{title}: skipped, because {reason}")
                continue
            except Exception as error:
                error.add_note(f"This is an error of the oracle itself, at {title}.")
                raise
            disagreement = comparison.compare(expectation)
            print(
                f"{title}: {'DISAGREES' if disagreement else 'agrees'}; "
                f"{len(expectation.required)} required and {len(expectation.possible)} possible "
                f"outcomes; CPU seconds: {time.process_time() - own_start:.2f} to enumerate, "
                f"{comparison.rowlock_seconds - rowlock_start:.2f} in Rowlock"
            )
            if disagreement:
                disagreed.append(seed)
                _print_disagreement(expectation.pair, disagreement)
            else:
                agreed += 1

    print(f"\n{agreed} pairs agree, {len(disagreed)} disagree, and {skipped.total()} were skipped")
    if disagreed:
        print("The seeds that disagree:", *disagreed)
    for reason, count in skipped.items():
        print(f"{count} skipped because {reason}")
    if skipped.total() > skipped_max:
        print("Too many pairs were skipped, so the comparison has stopped")
    print(f"{checks.cpu_seconds():.0f} CPU seconds in total, including the servers")
    return int(bool(disagreed) or skipped.total() > skipped_max)


if __name__ == "__main__":
    sys.exit(main())
