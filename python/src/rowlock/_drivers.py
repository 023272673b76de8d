"""What Django and SQLAlchemy have in common."""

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
    """Returns the file that replaces a configured SQLite file. The first one is the checked file.

    Two databases in one file would wait for each other's locks, so each gets a file of its own.
    `numbers` remembers the files of one framework between calls.
    """
    if str(configured).lstrip("/").startswith(os.environ["DATABASE_PATH"].lstrip("/")):
        return str(configured)
    number = numbers.setdefault(os.path.abspath(str(configured)), len(numbers))
    return os.environ["DATABASE_PATH"] + (f".{number}" if number else "")


def vendor_of(database: str) -> str:
    """Returns the frameworks' name for a database, given Rowlock's name or a URL."""
    if database.startswith("sqlite"):
        return "sqlite"
    return "mysql" if database.startswith(("mysql", "mariadb")) else "postgresql"
