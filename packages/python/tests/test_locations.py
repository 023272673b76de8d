"""Checks the source lines of the statements in a counterexample.

Each statement of these programs ends with a number, and its line with a comment that repeats it.
"""

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import asyncpg
import psycopg
import pytest
from prerequisites import node_modules
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from rowlock import _explorer, find_binary

SCHEMA = "CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)"
NEVER = "SELECT n FROM counter WHERE n > 0"


def blocking(url):
    with psycopg.connect(url) as connection:
        connection.execute("SELECT 1")  # 1
        connection.execute("UPDATE counter SET n = 2")  # 2


async def in_tasks(url):
    async def read():
        connection = await psycopg.AsyncConnection.connect(url, autocommit=True)
        await connection.execute("SELECT 3")  # 3

    async def write():
        connection = await asyncpg.connect(url)
        await connection.execute("UPDATE counter SET n = 4")  # 4

    await asyncio.create_task(read())
    await asyncio.create_task(write())


async def in_greenlets(url):
    def write(connection):
        connection.execute(text("UPDATE counter SET n = 6"))  # 6

    engine = create_async_engine(re.sub(r"^\w+", "postgresql+psycopg", url))
    async with engine.begin() as connection:
        await connection.execute(text("SELECT 5"))  # 5
        await connection.run_sync(write)


def expected_lines(path, numbers):
    # The first mark counts, because the programs at the end of this file repeat some.
    lines = reversed(list(enumerate(path.read_text().splitlines(), 1)))
    marks = {line.split()[-1]: at for at, line in lines if re.search(r"(#|//) \d$", line)}
    return {number: (path.name, marks[number]) for number in numbers}


def found_lines(output):
    """Returns the innermost frame of each statement that ends with a number, by that number."""
    found = {}
    for step in map(json.loads, output.splitlines()):
        if match := re.fullmatch(r"(?:SELECT|UPDATE counter SET n =) (\d)", step.get("sql", "")):
            frames = [(Path(frame["file"]).name, frame["line"]) for frame in step.get("stack", ())]
            found[match[1]] = frames[0] if frames else None
    return found


def rowlock_run(directory, options, *command, **variables):
    """Checks a command with ``rowlock run`` on `SCHEMA`, and returns the finished process."""
    (directory / "schema.sql").write_text(SCHEMA)
    return subprocess.run(
        [find_binary(), "run", "--setup=schema.sql", *options, "--", *command],
        cwd=directory,
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
    )


def output_of(directory, *command, **variables):
    options = [f"--never={NEVER}", "--format=json", "--steps"]
    finished = rowlock_run(directory, options, *command, **variables)
    assert finished.returncode == 1, finished.stderr
    return finished.stdout


def run(directory, *command, **variables):
    return found_lines(output_of(directory, *command, **variables))


def orms(directory, *command, **variables):
    """Returns the ORMs in which fixes would be spelled."""
    output = output_of(directory, *command, ROWLOCK_FIXES="always", **variables)
    (fixes,) = (each for each in map(json.loads, output.splitlines()) if each["type"] == "fixes")
    return fixes["orms"]


@pytest.mark.parametrize(
    ("function", "numbers"), [(blocking, "12"), (in_tasks, "34"), (in_greenlets, "56")]
)
def test_forked_functions(rowlock, monkeypatch, function, numbers):
    outputs, parse = [], _explorer.parse_objects
    monkeypatch.setattr(
        _explorer, "parse_objects", lambda output: outputs.append(output) or parse(output)
    )
    rowlock.setup(SCHEMA).process(function).never("written", NEVER).options("--steps").check()
    assert found_lines(outputs[0]) == expected_lines(Path(__file__), numbers)


PYTHON = """\
import os, sys, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
connection.execute("SELECT 1")  # 1
if sys.departs and "ROWLOCK_STACK_LOGGER" in os.environ:
    connection.execute("SELECT 9")
connection.execute("UPDATE counter SET n = 2")  # 2
"""


@pytest.mark.parametrize("departs", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_command_with_its_own_sitecustomize(tmp_path, departs):
    program = tmp_path / "program.py"
    program.write_text(PYTHON)
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.departs = {departs}")
    # Unlike the other tests, this one lets Python save bytecode, as it does for most users.
    variables = {"PYTHONPATH": str(tmp_path), "PYTHONDONTWRITEBYTECODE": ""}
    found = run(tmp_path, sys.executable, program.name, **variables)
    assert found == (dict.fromkeys("12") if departs else expected_lines(program, "12"))


@pytest.mark.long
def test_a_value_that_the_stack_logger_changes(tmp_path):
    # So it is with the random bytes of OpenSSL, which depend on addresses.
    value = """["logged" if "ROWLOCK_STACK_LOGGER" in os.environ else "normal"]"""
    program = tmp_path / "program.py"
    source = PYTHON.replace("sys.departs and ", "True or ")
    program.write_text(source.replace('"SELECT 9"', f'"SELECT %s", {value}'))
    assert run(tmp_path, sys.executable, program.name) == expected_lines(program, "12")


def test_a_random_number_whose_length_the_stack_logger_changes(tmp_path):
    statement = '"SELECT %d" % (999 if "ROWLOCK_STACK_LOGGER" in os.environ else 1000)'
    program = tmp_path / "program.py"
    source = PYTHON.replace("sys.departs and ", "True or ")
    program.write_text(source.replace('"SELECT 9"', statement))
    assert run(tmp_path, sys.executable, program.name) == expected_lines(program, "12")


@pytest.mark.parametrize(
    ("module", "is_installed"),
    [("helper", True), pytest.param("peewee", False, marks=pytest.mark.long)],
)
def test_a_library_is_recognized_in_any_directory(tmp_path, module, is_installed):
    (tmp_path / f"{module}.py").write_text(PYTHON.replace("sys.departs", "False"))
    if is_installed:
        (tmp_path / "helper-1.dist-info").mkdir()
        (tmp_path / "helper-1.dist-info/RECORD").write_text("helper.py,sha256=x,1\n")
    (tmp_path / "program.py").write_text(f"import {module}")
    assert set(run(tmp_path, sys.executable, "program.py").values()) == {("program.py", 1)}


@pytest.mark.long
def test_a_package_tells_apart_the_statements_of_one_line(tmp_path):
    packages = tmp_path / "site-packages"
    packages.mkdir()
    (packages / "helper.py").write_text(PYTHON.replace("sys.departs", "False"))
    (tmp_path / "program.py").write_text("import helper")
    options = [f"--never={NEVER}", "--fixes=never"]
    command = [sys.executable, "program.py"]
    finished = rowlock_run(tmp_path, options, *command, PYTHONPATH=str(packages))
    assert " helper.py:6 " in finished.stdout


HELPERS = """\
import os, psycopg
def current():
    return connection.execute("SELECT n FROM counter").fetchone()[0]
def store(n):
    connection.execute("UPDATE counter SET n = %s", [n])
def increment():
    store(connection.execute("SELECT n FROM counter").fetchone()[0] + 1)
with psycopg.connect(os.environ["DATABASE_URL"], autocommit={autocommit}) as connection:
    {call}
"""


@pytest.mark.parametrize(
    ("call", "autocommit", "helpers"),
    [
        ("store(current() + 1)", False, ["current"]),
        pytest.param("store(current() + 1)", True, ["current"], marks=pytest.mark.long),
        pytest.param("increment()", True, [], marks=pytest.mark.long),
    ],
)
def test_a_fix_warns_of_the_other_callers_of_a_helper(tmp_path, call, autocommit, helpers):
    (tmp_path / "program.py").write_text(HELPERS.format(call=call, autocommit=autocommit))
    options = ["--at-end=SELECT n FROM counter WHERE n < 2", "--fixes=auto"]
    report = rowlock_run(tmp_path, options, sys.executable, "program.py").stdout
    assert "fix: add FOR UPDATE" in report
    warning = re.compile(r"If `(\w+)` is also called outside transactions")
    assert warning.findall(report) == helpers
    # A replay checks no fix, so it gives advice instead.
    saved = re.search(r"ROWLOCK_REPLAY='?([^' ]+)", report)[1]
    replay = rowlock_run(tmp_path, options, sys.executable, "program.py", ROWLOCK_REPLAY=saved)
    assert "advice: keep the checked rows" in replay.stdout
    assert warning.findall(replay.stdout) == helpers


@pytest.mark.long
@pytest.mark.parametrize("package", ["sqlalchemy", "other"])
def test_the_orm_is_the_package_that_calls_the_driver(tmp_path, package):
    (tmp_path / package).mkdir()
    (tmp_path / package / "__init__.py").touch()
    (tmp_path / package / "engine.py").write_text(PYTHON.replace("sys.departs", "False"))
    (tmp_path / "program.py").write_text(f"import {package}.engine")
    assert orms(tmp_path, sys.executable, "program.py") == [package] * (package != "other")


FLUSHING = """\
import os, sqlalchemy as sa, sqlalchemy.orm
class Counter(sa.orm.declarative_base()):
    __tablename__ = "counter"
    n = sa.Column(sa.Integer, primary_key=True)
def increase(row):
    row.n = 2  # UPDATE
url = sa.make_url(os.environ["DATABASE_URL"]).set(drivername="postgresql+psycopg")
session, spare = sa.orm.Session(sa.create_engine(url)), Counter(n=-1)
session.add(spare)  # INSERT
row = session.get(Counter, 0)
session.delete(spare)  # DELETE
session.query(Counter).count()
increase(row)
session.commit()
"""


def marks(source):
    """Returns the number of each line that ends with a comment, by that comment."""
    lines = enumerate(source.splitlines(), 1)
    return {line.split("# ")[1]: at for at, line in lines if "# " in line}


@pytest.mark.long
@pytest.mark.parametrize("flush", ["query(Counter).count()", "flush()"])
def test_a_write_of_sqlalchemy_is_located_at_the_change_instead_of_a_later_flush(tmp_path, flush):
    (tmp_path / "program.py").write_text(FLUSHING.replace("query(Counter).count()", flush))
    steps = map(json.loads, output_of(tmp_path, sys.executable, "program.py").splitlines())
    found = {step["sql"][:6]: step["stack"][0]["line"] for step in steps if step.get("stack")}
    assert marks(FLUSHING).items() <= found.items()


GUARDED = """\
import os, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
FIND, ADD = "SELECT n FROM counter WHERE n = 1", "INSERT INTO counter (n) VALUES (1)"
def bystander():
    connection.execute(FIND)
def once(view):
    def wrapper(*args, counter=None, n=None):
        bystander()
        if not connection.execute(FIND).fetchall():  # check
            view(*args)
    return wrapper
@once
def add():
    connection.execute(ADD)  # act
"""


@pytest.mark.long
def test_neither_an_earlier_lookup_elsewhere_nor_the_call_of_a_decorator_is_blamed(tmp_path):
    assert blamed_lines(tmp_path, GUARDED) == marks(GUARDED)


REVALIDATED = """\
import os, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
FIND, ADD = "SELECT n FROM counter WHERE n = 1", "INSERT INTO counter (n) VALUES (1)"
def is_new_counter():
    return not connection.execute(FIND).fetchall()  # check
def passes_generic_validation():
    return not connection.execute(FIND).fetchall()
def insert_counter(n=1):
    connection.execute(ADD)  # act
def add():
    if is_new() and passes_generic_validation():
        insert()
is_new, insert = is_new_counter, insert_counter
"""


@pytest.mark.long
def test_a_lookup_that_generic_code_repeats_is_blamed_where_it_is_spelled_out(tmp_path):
    assert blamed_lines(tmp_path, REVALIDATED) == marks(REVALIDATED)


FORESTALLED = """\
import os, sys, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
def add():
    old = connection.execute("SELECT n FROM counter WHERE n = 0").fetchall()  # check
    new = connection.execute("SELECT n FROM counter WHERE 1 = n").fetchall()
    if old and new:
        sys.exit(9)
    if old:
        connection.execute("UPDATE counter SET n = 1")  # act
"""


def test_a_process_that_stops_short_of_its_write_has_the_act_of_the_other(tmp_path):
    assert blamed_lines(tmp_path, FORESTALLED) == marks(FORESTALLED)


HOOK = """\
import os, psycopg
connection = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
FIND, ADD, found = "SELECT n FROM counter WHERE n = 1", "INSERT INTO counter VALUES (1)", []
def load():
    found.extend(connection.execute(FIND))
def save(error):
    found or connection.execute(ADD)
"""

HOOKED = """\
import sys, flask
sys.path.append("site-packages")
import extension
app = flask.Flask(__name__)
app.before_request(extension.load)
app.teardown_request(extension.save)
@app.get("/")  # view
def index():
    return ""
def add():
    app.test_client().get("/")
"""


def test_a_statement_that_only_a_package_sends_is_shown_at_the_view(tmp_path):
    (tmp_path / "site-packages").mkdir()
    (tmp_path / "site-packages/extension.py").write_text(HOOK)
    view = marks(HOOKED)["view"]
    assert blamed_lines(tmp_path, HOOKED) == {"check": view, "act": view}


def blamed_lines(tmp_path, source):
    """Returns the lines of the check and the act in a race of the function `add` of a module."""
    (tmp_path / "program.py").write_text(source)
    command = [sys.executable, "-c", "import program; program.add()"]
    finished = rowlock_run(tmp_path, ["--format=json", "--fixes=never"], *command)
    objects = map(json.loads, finished.stdout.splitlines())
    blame = next(each["blame"][0] for each in objects if each.get("blame"))
    return {role: blame[role]["location"]["line"] for role in ("check", "act")}


NODE = """\
const pool = new (require('pg').Pool)({ connectionString: process.env.DATABASE_URL, max: size })
async function main() {
  await Promise.all([
    pool.query('SELECT 1'), // 1
    pool.query('SELECT 2'), // 2
  ])
  await require('lazy')(pool, 'UPDATE counter SET n = 3') // 3
  await pool.end()
}
main()
"""

# Like the query of an ORM, it reaches the driver only after its caller is suspended.
LAZY = """\
module.exports = (pool, sql) => ({
  then: (done) => (async () => pool.query(await sql))().then(done),
})
"""


@pytest.mark.long
def test_node_with_its_own_options(tmp_path):
    program = tmp_path / "program.cjs"
    program.write_text(NODE)
    (tmp_path / "own.cjs").write_text("globalThis.size = 1")
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules" / "lazy.js").write_text(LAZY)
    variables = {"NODE_OPTIONS": "--require ./own.cjs", "NODE_PATH": str(node_modules())}
    assert run(tmp_path, "node", program.name, **variables) == expected_lines(program, "123")
    (tmp_path / "node_modules" / "knex").mkdir()
    (tmp_path / "node_modules" / "knex" / "index.js").write_text(LAZY)
    program.write_text(NODE.replace("'lazy'", "'knex'"))
    assert orms(tmp_path, "node", program.name, **variables) == ["knex"]


@pytest.mark.parametrize(
    ("script", "library", "lines"),
    [("node_modules/shop/server.js", None, [1, 2]), ("start.cjs", "shop/server.js:1", [1])],
)
def test_an_installed_package_is_a_library_unless_its_script_is_started(
    tmp_path, script, library, lines
):
    package = tmp_path / "node_modules" / "shop"
    package.mkdir(parents=True)
    (package / "server.js").write_text(
        "async function get() { await 0; new (require('pg').Client)().query('SELECT 1') }\n"
        "(async () => await get())()"
    )
    (tmp_path / "start.cjs").write_text("import('shop/server.js')")
    source = Path(__file__).parents[3] / "wire/program/src/stack_logger/stack_logger.cjs"
    command = ["node", "--require", shutil.copy(source, tmp_path), script]
    variables = {**os.environ, "NODE_PATH": str(node_modules())}
    subprocess.run(command, cwd=tmp_path, env=variables, check=True)
    call = json.loads((tmp_path / "log").read_text().splitlines()[0])
    assert call.get("library") == library
    assert [line for _, line, *_ in call["stack"]] == lines


# Like Prisma, it sends the queries that it has collected in the next tick.
BATCHING = """\
const queue = []
module.exports = (pool, sql) => {
  const send = () => queue.splice(0).forEach(([sql, done]) => pool.query(sql).then(done))
  if (queue.length === 0) process.nextTick(send)
  return new Promise((done) => queue.push([sql, done]))
}
"""


def test_a_batch_of_prisma_has_a_line_only_if_its_queries_share_it(tmp_path):
    program = tmp_path / "program.cjs"
    source = NODE.replace("size", "1").replace("pool.query(", "require('lazy')(pool, ")
    program.write_text(source.replace("'lazy'", "'@prisma/client'"))
    (tmp_path / "node_modules" / "@prisma").mkdir(parents=True)
    (tmp_path / "node_modules" / "@prisma" / "client.js").write_text(BATCHING)
    found = run(tmp_path, "node", program.name, NODE_PATH=str(node_modules()))
    assert found == {"1": None, "2": None, **expected_lines(program, "3")}


PYTHON_QUEUE = """\
import os, psycopg
class Connection(psycopg.Connection):
    def execute(self, sql):
        return super().execute(sql)
def claim(table):
    connection = Connection.connect(os.environ["DATABASE_URL"], autocommit=True)
    connection.execute(f"UPDATE {table} SET n = 1")  # 1
claim("counter")
"""


def test_a_library_has_a_line_although_its_innermost_function_only_calls_super(tmp_path):
    module = tmp_path / "site-packages" / "jobs.py"
    module.parent.mkdir()
    module.write_text(PYTHON_QUEUE)
    assert run(tmp_path, sys.executable, module) == expected_lines(module, "1")


NODE_QUEUE = """\
const pool = new (require('pg').Pool)({ connectionString: process.env.DATABASE_URL })
const send = (sql) => pool.query(sql)
module.exports = async function claim(table) {
  const { rowCount } = await send(`SELECT n FROM ${table} WHERE n = 0`)
  if (rowCount) await send(`UPDATE ${table} SET n = n + 1`)
  await pool.end()
}
"""


def test_the_statements_of_a_library_are_not_reported_at_its_helper(tmp_path):
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules" / "jobs.js").write_text(NODE_QUEUE)
    (tmp_path / "program.cjs").write_text("require('jobs')('counter')")
    options = ["--never=SELECT n FROM counter WHERE n > 1", "--fixes=never"]
    finished = rowlock_run(tmp_path, options, "node", "program.cjs", NODE_PATH=str(node_modules()))
    for part in [
        "--> program.cjs:1",
        "check: SELECT n FROM counter WHERE n = 0",
        "the check is sent through jobs.js:4, in claim",
        "act: UPDATE counter SET n = n + 1",
        "the act is sent through jobs.js:5, in claim",
    ]:
        assert part in finished.stdout
