"""Points Django at Rowlock's server. Does nothing unless the application uses Django."""

import os
import sys
from importlib import import_module
from typing import Any

from rowlock._drivers import SERVER_OPTIONS, sqlite_file_for, vendor_of

# The variables that hold each connection setting, by Django's name for the database.
_VARIABLES = {
    "postgresql": {"HOST": "PGHOST", "PORT": "PGPORT", "NAME": "PGDATABASE", "USER": "PGUSER"},
    "mysql": {
        "HOST": "MYSQL_HOST",
        "PORT": "MYSQL_PORT",
        "NAME": "MYSQL_DATABASE",
        "USER": "MYSQL_USER",
    },
    "sqlite": {},
}

# Keeps the connections and pools that a forked child has inherited from being garbage-collected.
# Closing one could block, or end the parent's database session.
_inherited: list[object] = []


def preload(database: str) -> None:
    """Imports in the parent what Django would import on first use in every child."""
    connections = _connections()
    if connections is not None:
        for settings in all_settings(connections):
            import_module(f"{_engine(settings, vendor_of(database))}.base")
        import_module("django.db.models.sql.compiler")


def redirect() -> None:
    """Makes every database alias connect to the server in this process's environment."""
    connections = _connections()
    if connections is None:
        return
    # Delete the connections by these aliases, and not by their own `alias` attributes. A test may
    # have given a replica's alias the connection object of the primary.
    for alias in connections:
        if hasattr(connections._connections, alias):
            _inherited.append(connections[alias])
            del connections[alias]
    vendor = vendor_of(os.environ["DATABASE_URL"])
    files: dict[str, int] = {}
    for settings in all_settings(connections):
        engine = _engine(settings, vendor)
        options = settings["OPTIONS"] if engine == settings["ENGINE"] else {}
        if vendor == "sqlite":
            settings["NAME"] = sqlite_file_for(settings["NAME"], files)
        settings.update(
            {key: os.environ[variable] for key, variable in _VARIABLES[vendor].items()},
            ENGINE=engine,
            PASSWORD="",
            OPTIONS={k: v for k, v in options.items() if not k.startswith(SERVER_OPTIONS)},
        )
        pools = getattr(_wrapper(engine), "_connection_pools", {})
        _inherited.extend(pools.values())
        pools.clear()
    # The cached IDs are those of the parent's database.
    if content_types := sys.modules.get("django.contrib.contenttypes.models"):
        content_types.ContentType.objects.clear_cache()


def all_settings(connections: Any) -> list[dict[str, Any]]:
    """Returns the settings of each database, with their defaults."""
    # Before Django 4.1, an alias gets its defaults when it is first used.
    if hasattr(connections, "ensure_defaults"):
        for alias in connections:
            connections.ensure_defaults(alias)
    return list(connections.settings.values())


def _connections() -> Any:
    """Returns Django's connection handler, or None if Django is unused or has no settings."""
    if "django.db" not in sys.modules:
        return None
    if import_module("django.conf").settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE"):
        return sys.modules["django.db"].connections
    return None


def _engine(settings: dict[str, Any], vendor: str) -> str:
    """Returns the configured backend if it is for `vendor`, and otherwise Django's own."""
    engine: str = settings["ENGINE"]
    if _wrapper(engine).vendor == vendor:
        return engine
    builtin = "django.db.backends." + ("sqlite3" if vendor == "sqlite" else vendor)
    try:
        _wrapper(builtin)
    except import_module("django.core.exceptions").ImproperlyConfigured:
        # The driver is missing, which matters only if the checked code uses Django's ORM. The dummy
        # backend raises an error when it is used.
        return "django.db.backends.dummy"
    return builtin


def _wrapper(engine: str) -> Any:
    return import_module(f"{engine}.base").DatabaseWrapper
