"""Helpers for pointing Django and SQLAlchemy at the database of a check."""

import os

# The prefixes of the drivers' parameters that select a server or determine how to log in to it.
SERVER_OPTIONS = (
    "auth_plugin",
    "channel_binding",
    "conninfo",
    "database",
    "db",
    "dsn",
    "gss",
    "host",
    "pass",
    "port",
    "read_default",
    "require",
    "service",
    "ssl",
    "target_session_attrs",
    "unix_sock",
    "user",
)


def sqlite_file_for(configured: object, numbers: dict[str, int]) -> str:
    """Returns the path of the temporary SQLite file that replaces a configured one.

    The first configured file is replaced by ``DATABASE_PATH``, the file that Rowlock checks. Each
    further one gets a numbered file beside it, because two databases in one file would wait for
    each other's locks. `numbers` has the number of each configured file so far, and is updated.
    """
    if str(configured).lstrip("/").startswith(os.environ["DATABASE_PATH"].lstrip("/")):
        return str(configured)
    number = numbers.setdefault(os.path.abspath(str(configured)), len(numbers))
    return os.environ["DATABASE_PATH"] + (f".{number}" if number else "")


def vendor_of(database: str) -> str:
    """Returns "postgresql", "mysql" or "sqlite" for a URL, or for a name such as "mariadb".

    Django and SQLAlchemy use these names for their backends.
    """
    if database.startswith("sqlite"):
        return "sqlite"
    return "mysql" if database.startswith(("mysql", "mariadb")) else "postgresql"
