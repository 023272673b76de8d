"""Runs checks of workers, and compares their results with the baseline in baseline.json."""

import argparse
import fcntl
import fnmatch
import hashlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import threading
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any

from execution import (
    HERE,
    HISTORIES,
    ROOT,
    Command,
    Failure,
    Output,
    execute,
    keep_reports,
    scratch_directory,
    text_report,
    worker_check,
)
from family import cases

BASELINE = HERE / "baseline.json"
CHECKS = tomllib.loads((HERE / "checks.toml").read_text())
STUDIES = ROOT / "examples/case-studies"

# A check may use this many times the steps that it has in the baseline.
STEPS_RATIO_MAX = 1.1

# The groups of the family, and the options that select their seeds.
FAMILIES = {"family": [], "family-seed-2": ["--seed", "2"], "family-seed-3": ["--seed", "3"]}

# The words of family/cases.py for the violations of the contract of --handled.
VIOLATIONS = {
    "violated: no job is lost": "NEVER",
    "violated: every worker keeps taking jobs": "NEVER",
    "violated: only a fault repeats a job": "TWICE",
}

Result = dict[str, Any]


# Installs what a check needs. The argument is an empty directory for the files of the check.
Preparation = Callable[[Path], Command]


# Preparing the checks


def call(*words: str | Path, **options: Any) -> str:
    """Runs a command of the preparation, and returns its output."""
    try:
        done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    except OSError as error:
        raise Failure(str(error)) from error
    if done.returncode:
        raise Failure(f"{shlex.join(map(str, words))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def install(manifest: Path, directory: Path) -> Path:
    """Installs the packages of a manifest, and returns the directory of their commands."""
    call(ROOT / "examples/install-packages", manifest, directory)
    return directory / ("node_modules/.bin" if manifest.suffix == ".json" else "bin")


def prepare_family(name: str, options: list[str], directory: Path) -> Command:
    design, enqueue = cases.write(name, directory)
    promises = [word for query in design.get("promise", []) for word in ("--never", query)]
    return worker_check(directory, "psycopg", enqueue, options + promises, design["use"].split())


def prepare_input(name: str, variant: str | None, directory: Path) -> Command:
    entry = CHECKS["inputs"][name]
    if entry.get("packages") == "case-studies":
        python = install(STUDIES / "requirements.txt", ROOT / "target/case-studies")
    else:
        python = install(HERE / "requirements.txt", ROOT / "target/workers/python")
    node = install(STUDIES / "package.json", STUDIES)
    # Node.js looks for packages in the parent directories of a script.
    (directory.parent / "node_modules").symlink_to(node.parent)
    for file in [*HERE.glob(f"inputs/{name}/*.*"), *entry.get("files", [])]:
        shutil.copy(ROOT / file, directory)
    if edit := entry.get("edits", {}).get(variant):
        plant_bug(edit, python.parent, directory)
    if before := entry.get("before"):
        call(*shlex.split(before[variant] if variant else before), cwd=directory)
    rest = entry["variants"][variant] if variant else ""
    return Command(shlex.split(f"{entry['command']} {rest}"), directory, [python, node])


def plant_bug(edit: dict[str, str], environment: Path, directory: Path) -> None:
    """Copies a package into `directory`, where it takes precedence, and edits one of its files."""
    file = Path(edit["file"])
    if file.parts[0] == "node_modules":
        package = Path(*file.parts[:2])
        original = STUDIES / package
    else:
        package = Path(file.parts[0])
        (original,) = environment.glob(f"lib/*/site-packages/{package}")
    shutil.copytree(original, directory / package)
    text = (directory / file).read_text()
    if text.count(edit["old"]) != 1:
        raise Failure(f"{file} does not contain this exactly once: {edit['old']}")
    (directory / file).write_text(text.replace(edit["old"], edit["new"]))


def prepare_study(name: str, directory: Path) -> Command:
    entry = CHECKS["case-studies"][name]
    study = (ROOT / entry["file"]).parent
    path = []
    if (study / "go.mod").exists():
        call("go", "-C", study, "install", env=os.environ | {"GOBIN": str(directory)})
        path.append(directory)
    elif study.parent == STUDIES:
        path.append(install(STUDIES / "requirements.txt", ROOT / "target/case-studies"))
        path.append(install(STUDIES / "package.json", STUDIES))
    arguments = ["check", "--allow-programs", "--variant", entry["variant"], "rowlock.toml"]
    return Command(arguments, study, path)


@cache
def published_commands(row: str) -> dict[str, Command]:
    """Installs the packages of a row, and returns its commands by the version that they check."""
    directory = ROOT / "examples/published-bugs"
    commands = {}
    for record in call(directory / "test", "--list", row).split("\0\0")[:-1]:
        environment, *arguments = record.split("\0")
        arguments = [word for word in arguments if word != "--confirm"]
        path = [Path(environment, "bin")]
        variables = {"NODE_PATH": f"{environment}/node_modules"}
        commands[Path(environment).name] = Command(arguments, directory, path, variables)
    return commands


def prepare_published_bug(name: str, _directory: Path) -> Command:
    row = CHECKS["published-bugs"][name]
    if name not in published_commands(row):
        raise Failure(f"the row {row} no longer checks {name}")
    return published_commands(row)[name]


def all_checks() -> dict[str, Preparation]:
    checks: dict[str, Preparation] = {}
    for group, options in FAMILIES.items():
        for name in [*cases.BUGS, *cases.DESIGNS]:
            checks[f"{group}/{name}"] = partial(prepare_family, name, options)
    for name, entry in CHECKS["inputs"].items():
        for variant in entry.get("variants", [None]):
            suffix = f"/{variant}" if variant else ""
            checks[f"inputs/{name}{suffix}"] = partial(prepare_input, name, variant)
    for name in CHECKS["case-studies"]:
        checks[f"case-studies/{name}"] = partial(prepare_study, name)
    for name in CHECKS["published-bugs"]:
        checks[f"published-bugs/{name}"] = partial(prepare_published_bug, name)
    return checks


# Running a check


def describe_row(row: dict[str, Any]) -> str:
    """Describes a row of the table of guarantees. Its result precedes the first semicolon."""
    parts = [f"{row['result']}: {row['property']}" if "property" in row else row["result"]]
    if "failure" in row:
        parts.append(row["failure"])
    if "pause_ms" in row:
        parts.append(f"pause of {row['pause_ms']} ms")
    if row["points"]:
        parts.append(f"{row['points_hit']} of {row['points']} points")
    if row["episodes"]:
        parts.append(f"{row['episodes']} episodes")
    if row["orders"] != "none":
        parts.append(f"orders {row['orders']} {row.get('wakeups', '')}".strip())
    return "; ".join([*parts, *row.get("notes", {})])


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def summarize(name: str, output: Output) -> Result:
    case = output.case()
    rows = case.get("faults", {}).get("rows", [])
    # A check with --only-series has no budget, so its transitions stand in for its steps.
    counts = case.get("counts", {})
    result = {
        "exit": output.code,
        "verdict": case["verdict"] + (f": {case['property']}" if "property" in case else ""),
        "steps": counts.get("steps", counts.get("transitions", 0)) + counts.get("reserve_steps", 0),
        "cpu": round(output.cpu, 1),
        "notes": len(case.get("notes", [])),
        "report": digest(text_report(output)),
        "table": {row["fault"]: describe_row(row) for row in rows},
    }
    if output.histories:
        result["histories"] = digest(output.histories)
    group, _, member = name.partition("/")
    return {"score": score(member, result)} | result if group in FAMILIES else result


def score(name: str, result: Result) -> str:
    """Compares the result for a member of the family with the truth."""
    if result["exit"] not in (0, 1):
        # By default, Rowlock cannot tell this bug from a handler that ignores its own error.
        is_ignored = "treated-as-success" in result["table"].get("error", "").split("; ")
        is_expected = name in cases.BUGS and cases.BUGS[name]["rows"] == ["error"]
        return "found" if is_ignored and is_expected else "inconclusive"
    if name in cases.DESIGNS:
        return "FALSE ALARM" if result["exit"] else "passes"
    if result["exit"] == 0:
        return "MISSED"
    bug = cases.BUGS[name]
    for fault, row in result["table"].items():
        found = row.partition(";")[0]
        if fault in bug["rows"] and VIOLATIONS.get(found, found).startswith(bug["result"]):
            return "found"
    return "wrong row"


# Two installations into one directory must not overlap.
PREPARING = threading.Lock()


def run(name: str, prepare: Preparation, args: argparse.Namespace) -> Result:
    with scratch_directory() as scratch:
        with PREPARING:
            command = prepare(scratch / "check")
        if args.histories:
            subcommand, *rest = command.arguments
            option = f"--write-histories={scratch / HISTORIES}"
            command = replace(command, arguments=[subcommand, option, *rest])
        output = execute(command, args.rowlock.absolute(), scratch, args.timeout)
    if args.reports:
        keep_reports(args.reports / name, output)
    return summarize(name, output)


# Files of results


def load(file: Path) -> dict[str, Result]:
    text = file.read_text() if file.exists() else ""
    return json.loads(text)["checks"] if text else {}


def save(file: Path, name: str, result: Result) -> None:
    """Adds a result to a file, which has one line for each check. Other runs may share the file."""
    with file.open("a") as out:
        fcntl.flock(out, fcntl.LOCK_EX)
        known = load(file) | {name: result}
        results = {each: known[each] for each in all_checks() if each in known}
        sections = []
        for key, values in [("scores", scores(results)), ("checks", results)]:
            lines = [f'    "{each}": {json.dumps(value)}' for each, value in values.items()]
            sections.append(f'  "{key}": {{\n' + ",\n".join(lines) + "\n  }")
        out.truncate(0)
        out.write("{\n" + ",\n".join(sections) + "\n}\n")


def scores(results: dict[str, Result]) -> dict[str, str]:
    """Says for each seed how many members of the family have the right verdict."""
    texts = {}
    for group in FAMILIES:
        counts = Counter(results[name]["score"] for name in results if matches(name, group))
        if counts:
            right = counts["found"] + counts["wrong row"] + counts["passes"]
            details = ", ".join(f"{count} {word}" for word, count in sorted(counts.items()))
            texts[group] = f"{right} of {counts.total()} ({details})"
    return texts


# Comparing with the baseline


def differences(name: str, old: Result, new: Result) -> Iterator[str]:
    for key in ("exit", "verdict"):
        if old[key] != new[key]:
            yield f"{key}: {old[key]} -> {new[key]}"
    if name in CHECKS["marks"]["nondeterministic"]:
        return
    # A baseline without a digest does not show that the runs are the same.
    if "histories" in new and old.get("histories") != new["histories"]:
        yield f"histories: {old.get('histories', 'not recorded')} -> {new['histories']}"
    for fault in old["table"] | new["table"]:
        before, after = (result["table"].get(fault, "no row") for result in (old, new))
        if before != after:
            yield f"row {fault}: {before} -> {after}"
    if new["steps"] > STEPS_RATIO_MAX * old["steps"]:
        ratio = f" ({new['steps'] / old['steps']:.2f} times)" if old["steps"] else ""
        yield f"steps: {old['steps']} -> {new['steps']}{ratio}"


def compare(baseline: dict[str, Result], results: dict[str, Result]) -> bool:
    """Prints how the results differ from the baseline, and returns whether they agree with it."""
    changed = same_steps = same_reports = 0
    known = {name: result for name, result in results.items() if name in baseline}
    for name, new in results.items():
        if name not in baseline:
            print(f"new      {name}")
            continue
        old = baseline[name]
        same_steps += old["steps"] == new["steps"]
        same_reports += old["report"] == new["report"]
        if found := list(differences(name, old, new)):
            changed += 1
            print(f"CHANGED  {name}", *found, sep="\n           ")
        elif old["report"] != new["report"]:
            print(f"similar  {name}: another report; steps: {old['steps']} -> {new['steps']}")
    earlier = scores({name: baseline[name] for name in known})
    for group, text in scores(results).items():
        print(f"Score of {group}: {text}; baseline: {earlier.get(group, 'none')}")
    cpu, old_cpu = (sum(each[name]["cpu"] for name in known) for each in (results, baseline))
    print(
        f"Compared {len(known)} of the {len(baseline)} checks of the baseline: {changed} changed, "
        f"{same_steps} have exactly the same steps, and {same_reports} have the same report. "
        f"They took {cpu:.0f} CPU seconds, and {old_cpu:.0f} in the baseline."
    )
    return not changed


# The command line


def matches(name: str, pattern: str) -> bool:
    return fnmatch.fnmatchcase(name, pattern) or fnmatch.fnmatchcase(name, f"{pattern}/*")


def select(args: argparse.Namespace, baseline: dict[str, Result]) -> list[str]:
    """Returns the names of the checks to run, in the order of the patterns."""
    names: list[str] = []
    for pattern in args.patterns or ["*"]:
        found = [name for name in all_checks() if matches(name, pattern)]
        if not found:
            sys.exit(f"no check matches {pattern}")
        names += [name for name in found if name not in names]
    if not args.slow:
        names = [name for name in names if name not in CHECKS["marks"]["slow"]]
    if args.max_cpu is not None:
        names = [name for name in names if name in baseline]
        names = [name for name in names if baseline[name]["cpu"] <= args.max_cpu]
    return names


def print_result(name: str, result: Result | None) -> None:
    if result is None:
        print(f"{name:56}  not recorded")
        return
    verdict = result["verdict"] + (f" ({result['score']})" if "score" in result else "")
    print(f"{name:56}{result['cpu']:6.1f} s{result['steps']:7} steps  {verdict}", flush=True)


def run_all(names: list[str], args: argparse.Namespace) -> dict[str, Result]:
    """Runs the checks, and returns the results of those that reached a verdict."""
    checks = all_checks()
    results = {}
    pool = ThreadPoolExecutor(args.jobs)
    try:
        futures = {pool.submit(run, name, checks[name], args): name for name in names}
        for future in as_completed(futures):
            name = futures[future]
            try:
                results[name] = future.result()
            except Failure as failure:
                print(f"{name}: FAILED: {failure}", flush=True)
                continue
            print_result(name, results[name])
            if args.output:
                save(args.output, name, results[name])
    finally:
        pool.shutdown(cancel_futures=True)
    return results


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", metavar="NAME", help="a group or a check; * matches any text")
    add("--slow", action="store_true", help="include the checks that checks.toml marks as slow")
    add(
        "--max-cpu",
        type=float,
        metavar="SECONDS",
        help="omit checks that the baseline says cost more",
    )
    add("--jobs", type=int, default=1, metavar="N", help="run this many checks at a time")
    add(
        "--timeout",
        type=float,
        default=7200,
        metavar="SECONDS",
        help="kill a check after this time",
    )
    add("--reports", type=Path, metavar="DIRECTORY", help="keep the full reports here")
    add("--histories", action="store_true", help="also record a digest of all random runs")
    add(
        "--baseline",
        type=Path,
        default=BASELINE,
        metavar="FILE",
        help="compare with this file, which --output has saved",
    )
    add("--resume", action="store_true", help="omit the checks whose results are already saved")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--output", type=Path, metavar="FILE", help="save each result in this file")
    add("--store", dest="output", action="store_const", const=BASELINE, help="update the baseline")
    add = parser.add_mutually_exclusive_group(required=True).add_argument
    add("--rowlock", type=Path, metavar="COMMAND", help="run the checks with this executable")
    add("--compare", type=Path, metavar="FILE", help="only compare a file that --output has saved")
    add("--list", action="store_true", help="only list the checks, with their stored results")
    args = parser.parse_args()
    if args.resume and not args.output:
        parser.error("--resume needs --output or --store")
    for file in (args.rowlock, args.compare, args.baseline):
        if file and not file.is_file():
            parser.error(f"{file} is not a file")
    return args


def main() -> int:
    args = parse_arguments()
    baseline = load(args.baseline)
    names = select(args, baseline)
    if args.list:
        for name in names:
            print_result(name, baseline.get(name))
        return 0
    results = load(args.compare or args.output) if args.compare or args.resume else {}
    if args.rowlock:
        results |= run_all([name for name in names if name not in results], args)
    agrees = compare(baseline, {name: results[name] for name in names if name in results})
    missing = [name for name in names if name not in results]
    if missing:
        print(f"{len(missing)} of the selected checks have no result, such as {missing[0]}.")
    return 0 if (agrees or args.output == BASELINE) and not missing else 1


if __name__ == "__main__":
    sys.exit(main())
