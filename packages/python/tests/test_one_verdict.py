"""Each handler in ``one_verdict`` gets one result, however it is checked.

The four ways are a check of chosen requests and a scan, each on the simulator and on a server. The
expected results follow from the documented rules, and are never copied from the output.
"""

import json
import os
import shlex
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest
from one_verdict.sqlalchemy_app import serve
from prerequisites import examples_python, node_modules

from rowlock import Explorer, Request, find_binary

SOURCE = Path(__file__).with_name("one_verdict")

DATABASES = ["sim:postgres", "postgres"]
EXIT_CODES = {"holds": 0, "violated": 1, "review": 6}

# The application, the requests, the verdict and its kind. A single request is sent twice.
SAMPLE = [
    # The loser's update matches no row, and its 409 gives way.
    ("sqlalchemy", "POST /checked-version", "holds", None),
    # The table gains two rows, and only one in a serial run.
    ("sqlalchemy", "POST /redeem", "violated", "twice"),
    # Both succeed, and the balance is as after one of them.
    ("sqlalchemy", "POST /withdraw", "violated", "lost"),
    # The rows are right, but both answer with the second number.
    ("sqlalchemy", "POST /take-number", "review", "answer"),
]
HANDLERS = [
    *SAMPLE,
    # Every order equals a serial run.
    ("django", "POST /increment", "holds", None),
    ("express", "POST /for-update", "holds", None),
    ("express", "POST /skip-locked", "holds", None),
    # So it does after the retry of a serialization failure, or of a deadlock.
    ("express", "POST /retry", "holds", None),
    ("express", "POST /lend, POST /repay", "holds", None),
    # The bodies differ only in generated values.
    ("fastapi", "POST /json-note", "holds", None),
    ("django", "POST /html-note", "holds", None),
    # The loser gives way with a 503, or says that it has left the work to an identical request.
    ("fastapi", "POST /nowait", "holds", None),
    ("express", "POST /try-lock", "holds", None),
    # A repeated DELETE may succeed twice.
    ("django", "DELETE /counter", "holds", None),
    # The rows are right, but the service is called once more than in a serial run.
    ("flask", "POST /pay", "violated", "twice"),
    # The loser's update matches no row, and it answers as if it had.
    ("flask", "POST /unchecked-version", "violated", "lost"),
    # A serialization failure ends in a 500, and the rows are those of the other request alone.
    ("fastapi", "POST /no-retry", "review", "error"),
    # A duplicate key ends in a 500, and the rows are those of a serial run.
    ("django", "POST /sign-up", "review", "error"),
    # The rows are right, but the code is valid twice.
    ("express", "POST /verify-code", "review", "answer"),
    # The answers are right, but two attempts are counted instead of one.
    ("express", "POST /flush-outbox", "review", "differs"),
    # The loser answers 409, but its log entry remains.
    ("flask", "POST /logged-conflict", "review", "differs"),
    # A random token replaces one that the request has not read.
    ("flask", "POST /rotate-key", "review", "overwrite"),
]

pytestmark = pytest.mark.usefixtures("real_server")


class Result(NamedTuple):
    verdict: str
    kind: str | None
    subjects: list[str]


def read_case(case):
    return Result(case["verdict"], case.get("kind"), sorted(case.get("subjects") or []))


def read_run(objects):
    (case,) = (each for each in objects if each["type"] == "case")
    return read_case(case)


def read_scan(objects, requests, races):
    """Returns the worst finding of the requests, after making sure that the races were run."""
    *entries, summary = objects
    assert summary["raced"] >= races
    assert summary["skipped"] == 0
    entries = [each for each in entries if set(each["routes"]) <= set(requests)]
    findings = [each for each in entries if each["type"] == "finding"]
    if not findings:
        assert all(each["type"] == "raced" for each in entries), "a race was cut short"
        return Result("holds", None, [])
    worst = min(findings, key=lambda each: each["verdict"] != "violated")
    return Result(worst["verdict"], worst["kind"], sorted(worst["subjects"]))


def execute(command, variables):
    process = subprocess.run(
        command, cwd=SOURCE, env=os.environ | variables, capture_output=True, text=True
    )
    print(shlex.join(command), process.stdout, process.stderr, sep="\n")
    return process


def parse_lines(text):
    return [json.loads(line) for line in text.splitlines()]


def assert_one_result(results, verdict, kind):
    verdicts = {way: (result.verdict, result.kind) for way, result in results.items()}
    assert verdicts == dict.fromkeys(results, (verdict, kind))
    subjects = {way: result.subjects for way, result in results.items()}
    assert subjects == dict.fromkeys(results, next(iter(subjects.values())))


def table(handlers, long=()):
    """Parametrizes a test with the handlers, and marks it as long for those that ``long`` names."""
    rows = []
    for handler in handlers:
        name = handler[1].rpartition("/")[2]
        rows.append(pytest.param(*handler, id=name, marks=pytest.mark.long if name in long else ()))
    return pytest.mark.parametrize("application, requests, verdict, kind", rows)


class Payments(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def payments_url():
    with ThreadingHTTPServer(("127.0.0.1", 0), Payments) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def server_command(application):
    """Returns the command that serves an application, and the variables that it needs."""
    if application == "express":
        variables = {"NODE_PATH": str(node_modules())}
        return ["node", "express_app.cjs"], variables
    if application == "fastapi":
        return [str(examples_python()), "fastapi_app.py"], {}
    return [sys.executable, f"{application}_app.py"], {}


@pytest.mark.long
@table(HANDLERS)
def test_the_commands_agree(application, requests, verdict, kind, payments_url):
    requests = requests.split(", ")
    server, variables = server_command(application)
    variables |= {"PAYMENTS_URL": payments_url}
    # A scan races each request against itself, and two requests also against each other.
    races = 1 if len(requests) == 1 else 3
    results = {}
    exit_codes = {}
    for database in DATABASES:
        options = [f"--on={database}", "--setup=schema.sql", "--format=json"]
        options += [f"--allow-service={payments_url}"]

        way = f"run on {database}"
        command = [str(find_binary()), "run", *options]
        command += [f"--request={request}" for request in requests]
        process = execute([*command, "--", *server], variables)
        results[way] = read_run(parse_lines(process.stdout))
        exit_codes[way] = process.returncode

        # A scan records on a server, even if it races on the simulator.
        way = f"scan on {database}"
        command = [str(find_binary()), "scan", *options, "--real-server=auto"]
        command += [f"--server={shlex.join(server)}"]
        process = execute([*command, "--", sys.executable, "traffic.py", *requests], variables)
        results[way] = read_scan(parse_lines(process.stdout), requests, races)
        exit_codes[way] = process.returncode

    assert_one_result(results, verdict, kind)
    assert exit_codes == dict.fromkeys(exit_codes, EXIT_CODES[verdict])


@pytest.fixture(scope="module")
def plugin_reports(real_server, tmp_path_factory):
    """Scans the whole sample once on each database."""
    reports = {}
    for database in DATABASES:
        report = tmp_path_factory.mktemp("scan") / "report.json"
        command = [sys.executable, "-m", "pytest", "-prowlock.pytest_plugin", "-pno:cacheprovider"]
        command += ["suite.py", "--rowlock-scan", f"--rowlock-on={database}", "--rowlock-jobs=1"]
        command += ["--rowlock-format=json", f"--rowlock-output={report}"]
        execute(command, {})
        reports[database] = parse_lines(report.read_text())
    return reports


# The group keeps these tests in one process, so that they share the scans of `plugin_reports`.
@pytest.mark.xdist_group("plugin_reports")
@table(SAMPLE)
def test_the_plugin_gives_one_result(application, requests, verdict, kind, plugin_reports):
    results = {
        database: read_scan(report, [requests], races=len(SAMPLE))
        for database, report in plugin_reports.items()
    }
    assert_one_result(results, verdict, kind)


@pytest.mark.xdist_group("plugin_reports")
@table(SAMPLE, long=["checked-version", "redeem", "take-number"])
def test_the_fixture_and_the_plugin_agree(application, requests, verdict, kind, plugin_reports):
    """These fork the application, which is much cheaper than starting it for every run."""
    results = {}
    for database in DATABASES:
        explorer = Explorer().on(database).setup(SOURCE / "schema.sql")
        result = explorer.server(serve, Request(*requests.split()), count=2).check()
        print(result)
        results[f"fixture on {database}"] = read_case(vars(result))
        report = plugin_reports[database]
        results[f"plugin on {database}"] = read_scan(report, [requests], races=len(SAMPLE))

    assert_one_result(results, verdict, kind)
