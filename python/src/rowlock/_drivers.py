"""What Django and SQLAlchemy have in common."""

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


def vendor_of(database: str) -> str:
    """Returns the frameworks' name for a database, given Rowlock's name or a URL."""
    if database.startswith("sqlite"):
        return "sqlite"
    return "mysql" if database.startswith(("mysql", "mariadb")) else "postgresql"
