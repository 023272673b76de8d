"""Detects libraries and versions that a scan cannot record, and words the messages about them."""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import re
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

# The name and the oldest version of each library with an adapter, by its module.
# ``requirements-oldest.txt`` has the same versions of the frameworks.
_SUPPORTED = {
    "django.db": ("Django", (3, 2)),
    "sqlalchemy": ("SQLAlchemy", (1, 4)),
    "flask": ("Flask", (2, 0)),
    "starlette": ("Starlette", (0, 14)),
    "jinja2": ("Jinja", (2, 0)),
    "cachelib": ("cachelib", (0, 1)),
    "redis": ("redis-py", (2, 0)),
}

# The display names of web frameworks, by module. They are used only for messages. A framework
# precedes the one that it builds on, so that the first loaded one is the one that the tests use.
_FRAMEWORKS = {
    "django.test": "Django",
    "quart": "Quart",
    "flask": "Flask",
    "fastapi": "FastAPI",
    "starlette": "Starlette",
    "aiohttp.web": "aiohttp",
    "bottle": "Bottle",
    "cherrypy": "CherryPy",
    "falcon": "Falcon",
    "litestar": "Litestar",
    "pyramid": "Pyramid",
    "sanic": "Sanic",
    "tornado.web": "Tornado",
}
_RECORDED_FRAMEWORKS = ("Django", "Flask", "FastAPI", "Starlette")
_OTHER_ORMS = {
    "databases": "the package `databases`",
    "peewee": "peewee",
    "piccolo": "Piccolo",
    "pony.orm": "Pony",
    "prisma": "Prisma",
    "tortoise": "Tortoise ORM",
}
_DRIVERS = ("asyncpg", "psycopg", "psycopg2", "pg8000", "aiomysql", "asyncmy", "MySQLdb", "pymysql")

USE_OTHER_DATABASE = "run the tests on PostgreSQL, MySQL, MariaDB or SQLite"
_USE_SERVER = (
    "use `rowlock scan --server`, which records the HTTP requests to any application on "
    "PostgreSQL, MySQL or MariaDB"
)


def import_orm() -> bool:
    """Imports SQLAlchemy if it is installed and no ORM is loaded yet, and returns whether it did.

    An application may import SQLAlchemy only on first use. That would be in the middle of a test,
    where it is too late to install the hooks that record its statements.
    """
    if any(each in sys.modules for each in ("django.db", "sqlalchemy", *_OTHER_ORMS)):
        return False
    with contextlib.suppress(Exception):
        return not too_old("sqlalchemy") and bool(importlib.import_module("sqlalchemy"))
    return False


def too_old(module: str) -> str | None:
    """Returns a message if the library with this module is older than a scan supports."""
    name, oldest = _SUPPORTED[module]
    version = _version(module)
    numbers = tuple(map(int, re.findall(r"\d+", version)[:2]))
    if not numbers or numbers >= oldest:
        return None
    return (
        f"{name} {version} is too old: a scan of tests needs {name} {oldest[0]}.{oldest[1]} or "
        f"later. Upgrade it, or {_USE_SERVER}."
    )


def failed(module: str, error: Exception) -> str:
    """Returns the message for an error in hooking into the library with this module."""
    name = f"{_SUPPORTED[module][0]} {_version(module)}".strip()
    return f"A scan of tests cannot record {name} ({type(error).__name__}). Instead, {_USE_SERVER}."


def _version(module: str) -> str:
    package = module.partition(".")[0]
    # Reading the attribute warns in some versions of Flask.
    if package in sys.modules and (version := vars(sys.modules[package]).get("__version__")):
        return str(version)
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        return importlib.metadata.version(package)
    return ""


def obstacle(has_tests: bool, has_requests: bool, has_imported_orm: bool = False) -> str:
    """Returns the message for a scan that has recorded no SQL, with its cause and advice.

    `has_imported_orm` says that the scan itself has imported SQLAlchemy, whose presence then does
    not show that the application uses it.
    """
    if has_requests:
        return _why_no_statement(has_imported_orm)
    if not has_tests:
        return (
            "Nothing was recorded, because no test has passed in a process that the scan observes. "
            "Make sure that some tests pass, and do not use Django's `--parallel`."
        )
    framework = next(iter(_loaded(_FRAMEWORKS)), "a web framework")
    return unrecorded_framework() or (
        f"The tests sent no request through the test client of {framework}, and called no code "
        f"of the application that writes. Scan tests that do, or {_USE_SERVER}."
    )


def unrecorded_framework() -> str:
    """Returns a message if the tests seem to use a web framework that a scan cannot record."""
    frameworks = _loaded(_FRAMEWORKS)
    if not frameworks or frameworks[0] in _RECORDED_FRAMEWORKS:
        return ""
    return f"A scan of tests cannot record requests to {frameworks[0]}. Instead, {_USE_SERVER}."


def _why_no_statement(has_imported_orm: bool) -> str:
    library = next(iter(_loaded(_OTHER_ORMS)), None)
    has_sqlalchemy = "sqlalchemy" in sys.modules and not has_imported_orm
    if library is None and "django.db" not in sys.modules and not has_sqlalchemy:
        library = next((each for each in _DRIVERS if each in sys.modules), None)
        if "pymongo" in sys.modules and library is None:
            return "The application uses MongoDB. A scan needs PostgreSQL, MySQL or MariaDB."
        library = library or ("sqlite3" if "sqlite3" in sys.modules else None)
    if library is None:
        return (
            "No request of the tests sent SQL. If they replace the database by a mock, or the "
            f"application calls the driver itself, {_USE_SERVER}."
        )
    return f"A scan of tests cannot record the SQL of {library}. Instead, {_USE_SERVER}."


def _loaded(names: Mapping[str, str]) -> list[str]:
    return [name for module, name in names.items() if module in sys.modules]


def django_advice(directories: Iterable[Path]) -> list[str]:
    """Returns advice if tests may fail because they are meant for ``manage.py test``."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is not None and settings.configured:
        if settings.TEST_RUNNER == "django.test.runner.DiscoverRunner":
            return []
        reason = f"pytest does not use the TEST_RUNNER of this project, {settings.TEST_RUNNER}."
    else:
        reason = "pytest has not loaded the settings of this Django project."
    for directory in directories:
        with contextlib.suppress(OSError):
            # Other frameworks have a script of this name too.
            if b"django" in (script := directory / "manage.py").read_bytes():
                command = f"python -m rowlock.scan {os.path.relpath(script)} test"
                return [f"{reason} To scan the tests as Django runs them, use `{command}`."]
    return []
