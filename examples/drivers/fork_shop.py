"""Runs a command while serving forks of shop.py. Usage: python fork_shop.py SOCKET COMMAND...

Importing a driver takes ten times as long as running the shop, so `examples/test` imports them once,
as the pytest fixture does. The name of a function consists of the arguments of shop.py.
"""

import functools
import importlib
import runpy
import sys
from pathlib import Path

from rowlock._child import Function
from rowlock._fork_server import ForkServer

MODULES = (
    "asyncpg",
    "dj_database_url",
    "django.db.models.sql.compiler",
    "django.urls",
    "django.utils.log",
    "psycopg",
    "pymysql",
    "sqlalchemy.dialects.postgresql.psycopg",
)


def shop(*arguments):
    sys.argv[1:] = arguments
    runpy.run_path(str(Path(__file__).with_name("shop.py")))


for module in MODULES:
    importlib.import_module(module)
functions = {
    f"{driver} {mode}{fix}": Function(functools.partial(shop, driver, mode, *fix.split()))
    for driver in ("asyncpg", "django", "psycopg", "pymysql", "sqlalchemy")
    for mode in ("stock", "budget")
    for fix in ("", " --fix")
}
with ForkServer(Path(sys.argv[1]), functions, hooks=()) as server:
    result = server.run(sys.argv[2:], Path.cwd(), sys.stdin.buffer)
print(result.stdout, result.stderr, sep="", end="")
sys.exit(result.returncode)
