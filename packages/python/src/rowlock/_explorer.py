"""Builds a scenario and checks it with the ``rowlock`` executable."""

from __future__ import annotations

import os
import re
import tempfile
import warnings
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Literal

from rowlock import _child, _django, _files, _identity, _network, _sqlalchemy, _summary, _toml
from rowlock._binary import find_binary
from rowlock._fork_server import ForkServer
from rowlock._http import Request
from rowlock._result import Result, RowlockError, make_result, parse_objects

Command = str | Sequence[str | os.PathLike[str]]
"""A shell command, or an executable followed by its arguments."""

_DEFAULT_GUARANTEES = ["no race", "no leak"]
_REVIEW_ADVICE = (
    "A concurrent run ends differently from running one after another. If that is harmless, use "
    "assert_review(), or accept it with `pytest --rowlock-update-baseline`."
)
_PARTIAL_ADVICE = (
    "Only the runs that the report describes were checked. To accept that, call "
    "assert_no_violation(). If the budget has ended the search, raise it with .budget(STEPS) or "
    '.budget("unlimited").'
)
# The assertions that a partial result cannot satisfy get ten times the budget of the command.
_ASSERTION_BUDGET = 200_000
_SETUP_FUNCTION = "(setup)"
# Passed, failed, inconclusive, and for review. Other exit codes mean that the check did not run.
_VERDICT_EXIT_CODES = (0, 1, 3, 6)


class Explorer:
    """Checks every interleaving of the SQL statements of concurrent processes.

    The methods that configure it change it in place and return it. Their names follow the keys of
    a scenario file. Nothing runs until `check` or one of the assertions is called.
    """

    def __init__(self, title: str = "scenario", project: str | os.PathLike[str] = ".") -> None:
        """Creates an explorer without processes.

        `title` names the check in reports. `project` is the directory in which Rowlock looks for
        its settings, and for the accepted findings in ``rowlock-baseline.txt``. Reports quote only
        the source files of that project.
        """
        self._title = title
        self._project = Path(project).absolute()
        self._html: Path | None = None
        self._setup: list[str | Path] = []
        self._setup_command: Command | _child.Function | None = None
        self._processes: dict[str, tuple[Command | _child.Function, dict[str, object]]] = {}
        self._properties: list[tuple[str, dict[str, object]]] = []
        self._guarantees: list[str] = []
        self._ignored: list[str] = []
        self._bounds: dict[str, int | str] = {}
        self._keys: dict[str, object] = {}
        self._options: dict[str, str] = {}
        self._arguments: list[str] = []
        self._is_verbose = False
        self._confirms = False
        self._hooks: list[Callable[[], object]] = []

    def setup(self, sql: str | os.PathLike[str]) -> Explorer:
        """Appends SQL to the script that creates the initial state.

        Give the SQL as text, or as the path of a file or a directory of migrations. A string is a
        path if it is one word, ends with ``.sql``, or starts with ``.`` or ``/``.

        Raises:
            OSError: If the file cannot be read.
        """
        if not isinstance(sql, str) or _is_path(sql):
            path = Path(sql)
            if not path.is_dir():
                # An unreadable file must raise its error here, and not during the check.
                path.open("rb").close()
            # Only the command knows the encodings of files, and the undo sections of migrations.
            self._setup.append(path.absolute())
            return self
        if self._setup and isinstance(self._setup[-1], str):
            sql = f"{self._setup.pop()}\n;\n{sql}"
        self._setup.append(sql)
        return self

    def setup_command(self, program: Command | Callable[..., object]) -> Explorer:
        """Runs a command or function before the setup script, typically to migrate."""
        if self._setup_command is not None:
            raise ValueError("there can be only one setup command")
        self._setup_command = _child.Function(program) if callable(program) else program
        return self

    def process(
        self,
        program: Callable[..., object] | Command,
        *,
        count: int = 1,
        name: str | None = None,
        may_fail: bool = False,
        allow_services: Iterable[str] = (),
        trust_services: Iterable[str] = (),
        allow_network: bool = False,
    ) -> Explorer:
        """Adds `count` identical processes.

        Args:
            program: A function or coroutine function, which runs in a fork of this process and gets
                the database URL if it takes an argument. It can also be a command.
            count: The number of processes, at most 16.
            name: Their name in reports. The default is the name of the function.
            may_fail: Whether to accept an uncaught exception or a nonzero exit status.
            allow_services: The services that it may use, each as ``HOST:PORT`` or a URL. Plain
                HTTP calls to a loopback address are interleaved like SQL statements.
            trust_services: Further services that it may use, and that do not affect the result.
            allow_network: Whether it may connect to addresses other than Rowlock's, including your
                own databases. This also applies to the setup command.
        """
        keys: dict[str, object] = {"count": count, "may_fail": may_fail}
        keys |= _network.keys(allow_services, trust_services, allow_network)
        return self._add_process(program, name, keys)

    def server(
        self,
        program: Callable[..., object] | Command,
        *requests: Request,
        count: int = 1,
        single_server: bool = False,
        allow_services: Iterable[str] = (),
        trust_services: Iterable[str] = (),
        allow_network: bool = False,
        name: str = "server",
        may_fail: bool = False,
    ) -> Explorer:
        """Adds an HTTP server, and the requests to send to it concurrently.

        Args:
            program: A function or a command, as for `process`. It must listen on 127.0.0.1, at the
                port in the environment variable ``PORT``, which also replaces ``{port}`` in a
                command. It is stopped after its last response.
            requests: The requests.
            count: How often each request is sent.
            single_server: Whether one server gets all requests. By default, each request goes to a
                separate instance of the server.
            allow_services: The services that it may use, each as ``HOST:PORT`` or a URL. Plain HTTP
                calls to a loopback address are interleaved like SQL statements.
            trust_services: Further services that it may use, and that do not affect the result.
            allow_network: Whether it may connect to addresses other than Rowlock's, including your
                own databases. This also applies to the setup command.
            name: The name of the server in reports.
            may_fail: Whether to accept a status of 500 or above, or a missing response.
        """
        if not requests:
            raise ValueError("a server needs at least one request")
        keys: dict[str, object] = {"count": count, "may_fail": may_fail}
        keys["single_server"] = single_server
        tables = [request._table() for request in requests]
        keys |= _network.keys(allow_services, trust_services, allow_network)
        return self._add_process(program, name, {**keys, "request": tables})

    def enqueue(self, sql: str) -> Explorer:
        """Sets the SQL that adds a job to a queue. ``{n}`` in it is replaced by the job's number.

        Rowlock searches the orders of statements with one job. It then keeps the workers running,
        and gives them more jobs under random orders and faults.
        """
        self._keys["enqueue"] = sql
        return self

    def enqueue_command(self, command: Command) -> Explorer:
        """Like `enqueue`, but adds the jobs with a command instead of SQL.

        The command keeps running, and reads the number of each job as a line of its standard input.
        A command that contains ``{n}`` gets the number there instead, and starts once for each job,
        which is slower.
        """
        self._keys["enqueue_command"] = _in_current_directory(command)
        return self

    def handled(self, pattern: str) -> Explorer:
        """Requires the contract of a job queue: no job is lost, and only a fault repeats one.

        `pattern` is the line that a worker passes to `rowlock.report` for each job that `enqueue`
        adds, such as ``"job {n} handled"``. The report has a row for each kind of fault, and all
        kinds are injected unless you call `faults`. The two properties are named
        ``no job is lost`` and ``only a fault repeats a job``.
        """
        self._keys["handled"] = pattern
        return self

    def seed(self, seed: int) -> Explorer:
        """Sets the seed of all random choices. The default is 1.

        It determines the random numbers that the programs get, and the orders that are tried on
        workers that never exit.
        """
        self._options["--seed"] = str(seed)
        return self

    def never(self, name: str, sql: str) -> Explorer:
        """Requires that the query returns no row in any committed state."""
        return self._add_property("never", name, sql)

    def at_end(self, name: str, sql: str) -> Explorer:
        """Requires that the query returns no row once all processes have finished or crashed."""
        return self._add_property("at_end", name, sql)

    def responses(
        self, name: str, status: int, *, at_least: int = 0, at_most: int | None = None
    ) -> Explorer:
        """Bounds the number of HTTP responses with this status in each complete run."""
        if not at_least and at_most is None:
            raise ValueError("give at_least, at_most or both")
        event = f"response.status == {status:d}"
        keys: dict[str, object] = {"name": name, "event": event, "at_least": at_least}
        if at_most is not None:
            keys["at_most"] = at_most
        self._properties.append(("at_end", keys))
        return self

    def sometimes(self, name: str, sql: str) -> Explorer:
        """Requires that the query returns a row in some state of some run.

        Use it to make sure that the check reaches the situation that it is about. If the query
        never returns a row, the verdict is ``vacuous``, which means that the check has proved
        nothing.
        """
        return self._add_property("sometimes", name, sql)

    def never_reports(self, name: str, pattern: str) -> Explorer:
        """Requires that no process calls `rowlock.report` with a line that matches `pattern`.

        In the pattern, ``*`` matches any word.
        """
        self._properties.append(("never", {"name": name, "report": pattern}))
        return self

    def at_most_once(self, name: str, pattern: str) -> Explorer:
        """Requires that no line that matches `pattern` is passed to `rowlock.report` twice.

        For example, with ``"job * handled"``, each job may be handled only once.
        """
        keys = {"name": name, "report": pattern, "per": "report.line", "at_most": 1}
        self._properties.append(("never", keys))
        return self

    def at_least_once(self, name: str, pattern: str) -> Explorer:
        """Requires that each run has passed a line that matches to `rowlock.report` by its end.

        For jobs that `enqueue` adds, a pattern such as ``"job {n} handled"`` requires that for each
        job.
        """
        self._properties.append(("at_end", {"name": name, "report": pattern, "at_least": 1}))
        return self

    def guarantees(self, *names: str) -> Explorer:
        """Adds built-in checks, such as ``"no race"``, ``"no deadlock"`` and ``"no leak"``.

        ``"no race"`` requires each run to end like one in which the processes run one after
        another. ``"no leak"`` requires that no process finishes with an open transaction or a lock.
        These two are the default if there is no other built-in check, and no property such as
        `never` or `at_end`.
        """
        self._guarantees += names
        return self

    def ignore(self, *names: str) -> Explorer:
        """Excludes tables, or columns such as ``"account.last_login"``, from the check ``no race``.

        That check compares the rows after each run with those after running the processes one after
        another.
        """
        self._ignored += names
        return self

    def pooler(self, connections: int) -> Explorer:
        """Connects the processes through a transaction pooler like PgBouncer.

        The pooler has this number of connections to PostgreSQL, at most 8. Each transaction may
        get any free one, with the advisory locks and the settings that others have left on it.
        """
        self._keys["pooler"] = connections
        return self

    def faults(self, kinds: str) -> Explorer:
        """Sets the faults to inject, as a list such as ``"delay,crash=2"``, or ``"none"``.

        A ``delay`` pauses a process or slows a reply, so that leases expire and timeouts fire. A
        ``crash`` ends a process at once. A ``drop`` breaks a connection during a statement. A
        ``kill`` terminates a session on the server. An ``outage`` makes the database unavailable
        for a while, and a ``shutdown`` sends SIGTERM. An ``error`` makes the handler of `handled`
        fail. A number is the maximum for one run, and is 1 if it is left out. The default is
        ``"delay"``, or every kind after `handled`.
        """
        self._bounds["faults"] = kinds
        return self

    def budget(self, steps: int | Literal["unlimited"]) -> Explorer:
        """Limits the work of the check. A step is one reply or timer that a process gets.

        If the budget does not cover all orders of statements, the best possible verdict is
        ``no-violation``. The default is 20,000 for `check` and `assert_no_violation` (30,000 with
        `handled` or all kinds of faults), and 200,000 for the other assertions.
        """
        self._keys["budget"] = steps
        return self

    def max_delay(self, seconds: float) -> Explorer:
        """Limits the length of a pause of a process. The default is one hour."""
        self._bounds["max_delay"] = f"{round(seconds * 1000)}ms"
        return self

    def isolation(self, level: str) -> Explorer:
        """Sets the default isolation level, such as ``"repeatable read"``."""
        self._keys["isolation"] = [level.lower()]
        return self

    def allow_no_contention(self) -> Explorer:
        """Lets the check pass even if the processes never conflict over a row or a lock.

        By default the verdict is then ``vacuous``, which means that the check has proved nothing.
        """
        self._keys["allow_no_contention"] = True
        return self

    def on(self, database: str) -> Explorer:
        """Selects the server.

        Args:
            database: ``"sim:mysql"``, ``"sim:mariadb"`` or ``"sim:postgres:16"`` for another
                simulator, ``"postgres"``, ``"mysql"`` or ``"mariadb"`` for a temporary real
                server, or the URL of a disposable database. With ``"sqlite"``, the processes share
                a temporary file, whose path is in the environment variable ``DATABASE_PATH``.
        """
        self._options["--on"] = database
        return self

    def confirm(self) -> Explorer:
        """Also reruns any counterexample on a temporary real server."""
        self._confirms = True
        return self

    def max_time(self, seconds: float) -> Explorer:
        """Ends the search with the verdict ``incomplete`` after this time."""
        self._options["--max-time"] = f"{round(seconds * 1000)}ms"
        return self

    def baseline(self, path: str | os.PathLike[str]) -> Explorer:
        """Sets the file that lists the accepted findings, in place of ``rowlock-baseline.txt``."""
        self._options["--baseline"] = str(Path(path).absolute())
        return self

    def fail_on(self, level: str) -> Explorer:
        """Selects the findings that fail `assert_holds`.

        Args:
            level: ``"violated"`` for violations only, or ``"error"`` for all (the default).
        """
        self._options["--fail-on"] = level
        return self

    def html(self, path: str | os.PathLike[str]) -> Explorer:
        """Sets the file to which the HTML report of a finding is written."""
        self._html = Path(path).absolute()
        return self

    def options(self, *arguments: str) -> Explorer:
        """Passes further arguments to ``rowlock check``, such as ``"--verbose"``.

        To add options for one run only, put them into the variable ``ROWLOCK_OPTIONS`` instead.
        """
        self._arguments += arguments
        return self

    def after_fork(self, hook: Callable[[], object]) -> Explorer:
        """Calls `hook` in each fork before its function, when ``DATABASE_URL`` is already set."""
        self._hooks.append(hook)
        return self

    def check(self) -> Result:
        """Explores the interleavings and returns the result, whatever the verdict.

        Raises:
            RowlockError: If the scenario is invalid, or a program or server cannot be started.
        """
        __tracebackhide__ = True
        return self._check()

    def _check(self, *, expects_pass: bool = False, **defaults: object) -> Result:
        """Runs the check. `defaults` are keys of the scenario, which the user's own override.

        If the test `expects_pass`, the order of a violation is kept in a regression file.
        """
        __tracebackhide__ = True
        if not self._processes:
            raise RowlockError("there is nothing to check; add a process")
        if not self._project.is_dir():
            raise RowlockError(f"the project {self._project} is not a directory")
        binary = find_binary()
        programs = {name: program for name, (program, _) in self._processes.items()}
        if self._setup_command is not None:
            programs[_SETUP_FUNCTION] = self._setup_command
        functions = {name: p for name, p in programs.items() if isinstance(p, _child.Function)}
        _django.preload(self._database())
        hooks = [_sqlalchemy.prepare(self._database()), *self._hooks]
        identity = _identity.identify_next_check(self._title)
        with tempfile.TemporaryDirectory(prefix="rowlock-") as temporary:
            socket = Path(temporary, "fork")
            file = Path(temporary, "scenario.toml")
            report = Path(temporary, "report.html")
            file.write_text(self._scenario(socket, **defaults), encoding="utf-8")
            command = [str(binary), "check", "-", *self._arguments]
            if self._is_verbose and not {"-v", "--verbose"} & set(self._arguments):
                command.append("--verbose")
            command += ["--allow-programs", "--caller=python", f"--html={report}"]
            command += [f"--project={self._project}", *identity]
            # A test could read the files of its setup by itself, wherever they are.
            has_path = any(isinstance(part, Path) for part in self._setup)
            if has_path and "--allow-outside-files" not in command:
                command.append("--allow-outside-files")
            command += ["--expects=pass"] if expects_pass else []
            command += [f"{option}={value}" for option, value in self._options.items()]
            with ForkServer(socket, functions, hooks) as server, file.open("rb") as scenario:
                confirm = ["--confirm"] if self._confirms else []
                # Rowlock quotes only the source files of the project in which it runs.
                run = server.run([*command, "--format=json", *confirm], self._project, scenario)
            objects = parse_objects(run.stdout)
            for text in objects["notices"]:
                _summary.announce(_summary.NOTICE, text)
            for text in objects["reminders"]:
                _summary.announce(_summary.REMINDER, text)
            # `rowlock` prints the temporary path of the HTML report, which is about to be removed.
            stderr = run.stderr.replace(f"HTML report: {report}\n", "")
            if run.returncode not in _VERDICT_EXIT_CODES or "case" not in objects:
                raise RowlockError(f"rowlock exited with status {run.returncode}\n{stderr}")
            has_finding = objects["case"]["verdict"] in ("violated", "review")
            html_report = _keep(report, self._html, self._title) if has_finding else None
        result = make_result(objects, stderr, html_report, _identity.command())
        if expects_pass and result.verdict == "no-violation":
            _summary.announce(_summary.PARTIAL_PASS, result.report)
        elif os.environ.get("ROWLOCK_OPTIONS", "").strip():
            _summary.announce(_summary.REPORT, result.report)
        return result

    def assert_holds(self) -> Result:
        """Runs the check, prints the verdict with the bounds of the search, and returns the result.

        Raises:
            AssertionError: With the report, unless the result `passes <Result.passes>` after an
                exhaustive search.
        """
        __tracebackhide__ = True
        result = self._check(expects_pass=True, budget=_ASSERTION_BUDGET, search_first=True)
        if not result or result.verdict == "no-violation":
            raise _unexpected("holds", result)
        print(result)
        return result

    def assert_no_violation(self) -> Result:
        """Like `assert_holds`, but also accepts the verdict ``no-violation``.

        That verdict means that only some of the runs were checked, because the `budget` ran out, a
        worker never exits or a process makes random choices. The fixture lists such passes at the
        end of pytest's output.

        Raises:
            AssertionError: With the report, unless the result `passes <Result.passes>`.
        """
        __tracebackhide__ = True
        result = self._check(expects_pass=True)
        if not result:
            raise _unexpected("no violation", result)
        print(result)
        return result

    def assert_violated(self, name: str | None = None) -> Result:
        """Checks, prints the counterexample, and returns the result.

        Raises:
            AssertionError: With the report, unless the property `name` is violated. Without a
                name, any violation is accepted, but no ``review``. After
                `confirm`, the real server must show the violation too.
        """
        __tracebackhide__ = True
        result = self._check(budget=_ASSERTION_BUDGET)
        if result.verdict != "violated" or name not in (None, result.property):
            expected = "a violation" if name is None else f"violated: {name}"
            raise _failure(f"expected {expected}, found {_verdict(result)}", result)
        if result.confirmation not in (None, "confirmed", "reproduced"):
            raise _failure("the real server did not confirm the violation", result)
        print(result)
        return result

    def assert_review(self, kind: str | None = None) -> Result:
        """Runs the check, expects the verdict ``review``, prints the report and returns the result.

        That verdict means that some run ends differently from running the processes one after
        another, in a way that may be harmless.

        Raises:
            AssertionError: With the report, unless the verdict is ``review``, and the finding is of
                this `kind` if one is given. After `confirm`, the real server must give the same
                result.
        """
        __tracebackhide__ = True
        result = self._check(budget=_ASSERTION_BUDGET)
        if result.verdict != "review" or kind not in (None, result.kind):
            expected = "review" if kind is None else f"review: {kind}"
            raise _failure(f"expected {expected}, found {_verdict(result)}", result)
        if result.confirmation not in (None, "same result", "reproduced"):
            raise _failure("the real server did not give the same result", result)
        print(result)
        return result

    def _add_process(
        self, program: Callable[..., object] | Command, name: str | None, keys: dict[str, object]
    ) -> Explorer:
        if name is None:
            name = self._unused_name(program)
        elif name in self._processes:
            raise ValueError(f"there is already a process named {name!r}")
        launch = _child.Function(program) if callable(program) else program
        self._processes[name] = (launch, {"name": name, **keys})
        return self

    def _add_property(self, kind: str, name: str, sql: str) -> Explorer:
        self._properties.append((kind, {"name": name, "sql": sql}))
        return self

    def _unused_name(self, program: object) -> str:
        function = getattr(program, "func", program)  # looks inside a functools.partial
        stem = getattr(function, "__name__", "").lstrip("_")
        if not re.fullmatch(r"[A-Za-z]\w*", stem, re.ASCII):
            stem = "worker"
        candidates = [stem] + [f"{stem}{n + 2}" for n in range(len(self._processes))]
        return next(name for name in candidates if name not in self._processes)

    def _database(self) -> str:
        """Returns the name of the database product that `on` has selected."""
        target = self._options.get("--on", "").removeprefix("sim:")
        others = ("mysql", "mariadb", "sqlite")
        return next((name for name in others if target.startswith(name)), "postgres")

    def _scenario(self, socket: Path, **defaults: object) -> str:
        databases = [self._database()]
        keys: dict[str, object] = {"title": self._title, "databases": databases, **self._keys}
        keys = defaults | keys
        kinds = [kind for kind, _ in self._properties]
        has_invariant = "handled" in keys or any(kind != "sometimes" for kind in kinds)
        keys["guarantees"] = self._guarantees or ([] if has_invariant else _DEFAULT_GUARANTEES)
        if self._ignored:
            keys["ignore"] = self._ignored
        if self._bounds:
            keys["bounds"] = self._bounds
        if isinstance(self._setup_command, _child.Function):
            keys["setup_fork"] = {"socket": str(socket), "function": _SETUP_FUNCTION}
        elif self._setup_command is not None:
            keys["setup_command"] = _in_current_directory(self._setup_command)
        if self._setup:
            parts = [str(part) for part in self._setup]
            keys["setup"] = parts if len(parts) > 1 else parts[0]
        tables = []
        for name, (program, process) in self._processes.items():
            if isinstance(program, _child.Function):
                process = {**process, "fork": {"socket": str(socket), "function": name}}
            else:
                process = {**process, "command": _in_current_directory(program)}
            tables.append(("process", process))
        return _toml.dumps(keys, tables + self._properties)


def _is_path(value: str) -> bool:
    """Returns whether a value of `setup` is a path, by the rule of ``rowlock run --setup``."""
    return re.fullmatch(r"(\.|/(?!\*)).*|[^\s;]+|[^\n;]*\.(?i:sql)", value) is not None


def _keep(report: Path, destination: Path | None, title: str) -> Path | None:
    """Copies the HTML report out of the temporary directory, and returns its new path."""
    try:
        destination = (
            destination or _files.default_directory() / f"{_identity.file_stem(title)}.html"
        )
        _files.replace(destination, report.read_bytes())
    except OSError as error:
        # The verdict matters more than the report.
        warnings.warn(f"could not save the HTML report: {error}", stacklevel=4)
        return None
    return destination


def _in_current_directory(command: Command) -> list[str]:
    """Wraps a command, which would otherwise run in the directory of the project."""
    argv = ["sh", "-c", command] if isinstance(command, str) else [os.fspath(a) for a in command]
    return ["sh", "-c", 'cd "$1" && shift && exec "$@"', "sh", os.getcwd(), *argv]


def _unexpected(expected: str, result: Result) -> AssertionError:
    """Returns the failure of an assertion that expects a pass."""
    advice = {"review": f"\n{_REVIEW_ADVICE}", "no-violation": f"\n{_PARTIAL_ADVICE}"}
    problem = f"expected {expected}, found {_verdict(result)}{advice.get(result.verdict, '')}"
    return _failure(problem, result)


def _failure(problem: str, result: Result) -> AssertionError:
    """Returns the failure of an assertion, with the report and a way to learn more."""
    return AssertionError(
        f"{problem}\n\n{result}\n\n"
        "To examine this check without an edit, add options such as -v, --confirm or --html FILE:\n"
        f"    ROWLOCK_OPTIONS=-v {_identity.command()}"
    )


def _verdict(result: Result) -> str:
    if result.verdict == "review":
        return f"review: {result.kind}"
    return f"{result.verdict}: {result.property}" if result.property else result.verdict
