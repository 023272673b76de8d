"""Removes guards against races from published packages, and counts how many the scan notices."""

import argparse
import contextlib
import fcntl
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator

from installation import PROJECTS, install
from recall import Guard, Object, Outcome, findings, score, totals
from run import HERE, Failure, Project, common_parser, test_results


@contextlib.contextmanager
def editable_copy(name: str, settings: Object, options: argparse.Namespace) -> Iterator[Project]:
    """Installs a package, and yields a new copy of it. Waits while another process uses it."""
    cache = options.cache.resolve()
    cache.mkdir(parents=True, exist_ok=True)
    with open(cache / f"{name}.lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"{name}: waiting for another run", file=sys.stderr)
            fcntl.flock(lock, fcntl.LOCK_EX)
        original = install(name, settings, cache / name)
        # A run that is killed must not leave its edit for the next run.
        work = original.with_name("copy")
        shutil.rmtree(work, ignore_errors=True)
        shutil.copytree(original, work, ignore=shutil.ignore_patterns("__pycache__"))
        for file in (PROJECTS / name).glob("*.py"):
            shutil.copy(file, work)
        # The scan blames the caller of an installed package, which is the edited line.
        (installed,) = (cache / name).glob("venv/lib/python*/site-packages")
        shutil.copytree(HERE / "helpers", installed, dirs_exist_ok=True)
        yield Project(work, settings, options)


@contextlib.contextmanager
def removed(guard: Guard, project: Project) -> Iterator[None]:
    """Removes a guard from its file, and restores it afterward."""
    file = project.work / guard.file
    source = file.read_text()
    file.write_text(guard.remove_from(source))
    try:
        yield
    finally:
        file.write_text(source)


def scan(project: Project, guard: Guard, variant: str) -> list[Object]:
    """Scans the tests of a guard, and returns the report. `variant` ends the names of its files.

    Raises `Failure` if there is no report, or if the tests of a guard against a race do not pass.
    """
    name = f"{guard.file.replace('/', '.')}-{guard.line}-{variant}"
    output, junit = (project.results / f"{name}.{suffix}" for suffix in ("json", "xml"))
    for earlier in (output, junit):
        earlier.unlink(missing_ok=True)
    command = [project.directory / "venv/bin/python", "-m", "pytest", "--override-ini=addopts="]
    command += [*project.settings.get("pytest", []), *guard.tests, f"--junitxml={junit}"]
    command += ["-p", "rowlock.pytest_plugin", "--rowlock-scan", "--rowlock-format=json"]
    project.run(name, *command, f"--rowlock-output={output}")
    report = project.report(name)
    results = test_results(junit)
    # Removing any other guard may change what a single call does, which its tests then notice.
    if not results or (guard.expected == "race" and any(results.values())):
        raise Failure(f"the tests did not pass; see {project.results / name}.log")
    return report


def measure(project: Project, guards: list[Guard]) -> Iterator[tuple[Guard, Outcome]]:
    """Removes each guard of a package in turn, and prints and yields its outcome."""
    unchanged: dict[tuple[str, ...], list[Object]] = {}
    for guard in guards:
        start = time.monotonic()
        tests = tuple(guard.tests)
        try:
            with removed(guard, project):
                edited = scan(project, guard, "edited")
            if findings(edited) and tests not in unchanged:
                unchanged[tests] = scan(project, guard, "unchanged")
            outcome = score(guard, edited, unchanged.get(tests, []))
            types = [each["type"] for each in edited]
            detail = ", ".join(f"{types.count(t)} {t}" for t in ("raced", "cut-short", "skipped"))
        except (Failure, OSError, ValueError) as error:
            outcome, detail = Outcome.FAILED, str(error)
        seconds = time.monotonic() - start
        print(f"{guard.name:<70} {outcome.value:<22} {seconds:4.0f} s  {detail}", flush=True)
        yield guard, outcome


def parse_arguments(guards: list[Guard]) -> tuple[argparse.Namespace, list[Guard]]:
    """Returns the options, and the guards that they select."""
    parser = common_parser(__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="a package, a group or a guard; by default, all")
    add("--all", action="store_true", help="include the guards that prevent no race")
    parser.set_defaults(fixes="never")
    options = parser.parse_args()
    default = [guard for guard in guards if options.all or guard.expected == "race"]
    selected = [] if options.names else default
    for name in options.names:
        named = [guard for guard in default if name in (guard.package, guard.group)]
        named += [guard for guard in guards if guard.is_named(name)]
        if not named:
            parser.error(f"there is no package, group or guard '{name}' in guards.toml")
        selected += named
    return options, [guard for guard in guards if guard in selected]


def main() -> int:
    packages = tomllib.loads((HERE / "guards.toml").read_text())
    options, selected = parse_arguments(
        [Guard(name, **entry) for name in packages for entry in packages[name]["guards"]]
    )
    results = []
    for name in dict.fromkeys(guard.package for guard in selected):
        guards = [guard for guard in selected if guard.package == name]
        try:
            with editable_copy(name, packages[name], options) as project:
                results += measure(project, guards)
        except subprocess.CalledProcessError as error:
            print(f"{name} could not be installed: {error}", flush=True)
            results += [(guard, Outcome.FAILED) for guard in guards]
    print("", *totals(results), sep="\n")
    return 1 if any(outcome is Outcome.FAILED for _, outcome in results) else 0


if __name__ == "__main__":
    sys.exit(main())
