"""Points SQLAlchemy at Rowlock's server. Does nothing unless the application uses SQLAlchemy."""

import contextlib
import functools
import gc
import os
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any

from rowlock._drivers import SERVER_OPTIONS, sqlite_file_for, vendor_of

# The drivers to try, in order, if the application's engine is for another kind of database than the
# check. The key is the vendor of the check's database, and whether the engine is asynchronous.
_DRIVERS = {
    ("postgresql", False): ("psycopg", "psycopg2", "pg8000"),
    ("postgresql", True): ("asyncpg", "psycopg_async"),
    ("mysql", False): ("mysqldb", "pymysql", "mysqlconnector"),
    ("mysql", True): ("asyncmy", "aiomysql"),
    ("sqlite", False): ("pysqlite",),
    ("sqlite", True): ("aiosqlite",),
}

# Keeps the pools and sessions that a forked child has inherited from being garbage-collected.
# Closing one could block, or end the parent's database session.
_inherited: list[object] = []
# Maps each engine that is for another kind of database than the check to a replacement that was
# created in advance. In a forked child, the engine gets the dialect and the pool of the
# replacement.
_substitutes: dict[Any, Any] = {}


def prepare(database: str, *, preloads: bool = False) -> Callable[[], None]:
    """Finds all engines, and returns a function that points them at Rowlock's database.

    Call this before forking, and the returned function in each child.

    With `preloads`, it also creates the replacement engines that each child would otherwise have to
    create. Use that only in a process that is itself a disposable fork.
    """
    if "sqlalchemy" not in sys.modules:
        return lambda: None
    # An engine whose constructor failed has no pool.
    engines = [each for each in instances("sqlalchemy.engine", "Engine") if hasattr(each, "pool")]
    registries = [each.registry for each in instances("sqlalchemy.orm", "scoped_session")]
    vendor = vendor_of(database)
    if preloads:
        # `_connect` supplies the address.
        url = import_module("sqlalchemy.engine").make_url(f"{vendor}://")
        for engine in engines:
            if not hasattr(engine, "_proxied") and not _is_for(engine.dialect, vendor):
                _substitutes[engine] = _create(
                    vendor, _DRIVERS[vendor, engine.dialect.is_async], url
                )
    return functools.partial(_redirect, vendor, engines, registries)


def instances(module: str, name: str) -> list[Any]:
    """Returns all live instances of the class `name` in `module`, and of its subclasses.

    It searches the heap, and does not import the module.
    """
    # The filter below avoids `isinstance`, which would evaluate lazy proxy objects.
    kind = getattr(sys.modules.get(module), name, type(None))
    kinds = [kind]
    for each in kinds:
        kinds += each.__subclasses__()
    # An object refers to its class, and this search is much faster than a loop over all objects.
    return [each for each in gc.get_referrers(*kinds) if issubclass(type(each), kind)]


def keep(inherited: object) -> None:
    """Keeps an object that a forked child has inherited from ever being garbage-collected.

    Its finalizer could close a connection that the parent still uses.
    """
    _inherited.append(inherited)


def load_driver(database: str, is_async: bool) -> None:
    """Imports a driver with which SQLAlchemy can connect to `database`, or raises `ImportError`."""
    vendor = vendor_of(database)
    url = import_module("sqlalchemy.engine").make_url(f"{vendor}://")
    engine = _create(vendor, _DRIVERS[vendor, is_async], url)
    if not _is_for(engine.dialect, vendor):
        engine.connect()


def connect_directly() -> Any:
    """Opens a synchronous DB-API connection to Rowlock's server, without triggering any event."""
    url = import_module("sqlalchemy.engine").make_url(os.environ["DATABASE_URL"])
    vendor = vendor_of(url.drivername)
    engine = _create(vendor, _DRIVERS[vendor, False], url)
    arguments, keywords = engine.dialect.create_connect_args(engine.url)
    return engine.dialect.connect(*arguments, **keywords)


def _redirect(vendor: str, engines: list[Any], registries: list[Any]) -> None:
    sqlalchemy = import_module("sqlalchemy")
    engine_class = sqlalchemy.engine.Engine
    url = sqlalchemy.engine.make_url(os.environ["DATABASE_URL"])
    if vendor == "sqlite":
        connect = functools.partial(_open_file, [engine.dialect for engine in engines], {})
    else:
        connect = functools.partial(_connect, url)
    # This also covers the engines that the function creates from a URL that was read earlier.
    sqlalchemy.event.listen(engine_class, "do_connect", connect)
    _rebind_new_engines(engine_class, vendor, url)
    # An engine from `execution_options` shares the pool of its origin.
    for engine in engines:
        if not hasattr(engine, "_proxied"):
            _rebind(engine, vendor, url)
    for engine in engines:
        origin = engine
        while hasattr(origin, "_proxied"):
            origin = origin._proxied
        engine.url, engine.dialect = origin.url, origin.dialect
    for registry in registries:
        # The function that determines the scope may fail outside a request.
        with contextlib.suppress(Exception):
            if registry.has() and registry().in_transaction():
                _inherited.append(registry())
                registry.clear()


def _rebind_new_engines(engine_class: Any, vendor: str, url: Any) -> None:
    """Redirects the engines that are created later for another kind of database than `vendor`.

    For example, an application factory may create an engine for an SQLite file, while the check
    uses PostgreSQL. Such an engine is pointed at `url` when it first connects.
    """

    def rebinding(connect: Any) -> Any:
        @functools.wraps(connect)
        def rebind_and_connect(engine: Any, *args: Any, **kwargs: Any) -> Any:
            is_in_memory = engine.url.database in (None, "", ":memory:")
            if not is_in_memory and not _is_for(engine.dialect, vendor):
                _rebind(engine, vendor, url)
            return connect(engine, *args, **kwargs)

        return rebind_and_connect

    # Wrap these methods and not `Engine.__init__`, because `create_engine` inspects the
    # constructor's signature to decide which options it accepts.
    engine_class.connect = rebinding(engine_class.connect)
    engine_class.raw_connection = rebinding(engine_class.raw_connection)


def _connect(url: Any, dialect: Any, _record: Any, args: list[Any], params: dict[str, Any]) -> None:
    """Changes the arguments with which an engine is about to call its driver."""
    is_ours = (params.get("host"), str(params.get("port"))) == (url.host, str(url.port))
    if is_ours or not _is_for(dialect, vendor_of(url.drivername)):
        return
    args[:], ours = dialect.create_connect_args(url)
    for name in [name for name in params if name.startswith(SERVER_OPTIONS)]:
        del params[name]
    params.update({name: value for name, value in ours.items() if name.startswith(SERVER_OPTIONS)})


def _open_file(
    inherited_dialects: list[Any],
    files: dict[str, int],
    dialect: Any,
    _record: Any,
    args: list[Any],
    _params: Any,
) -> None:
    """Changes the path that an SQLite engine is about to open to one of Rowlock's files.

    An in-memory database is left alone if the checked function has created its engine itself.
    """
    if _is_for(dialect, "sqlite") and (dialect in inherited_dialects or args[0] != ":memory:"):
        args[0] = sqlite_file_for(args[0], files)


def _is_for(dialect: Any, vendor: str) -> bool:
    return dialect.name in (["mysql", "mariadb"] if vendor == "mysql" else [vendor])


def has_own_creator(pool: Any) -> bool:
    """Returns whether the application calls the driver itself, through ``creator=``."""
    return getattr(pool._creator, "__module__", None) != "sqlalchemy.engine.create"


def _rebind(engine: Any, vendor: str, url: Any) -> None:
    """Gives an engine an empty pool whose connections lead to `url`."""
    _inherited.append(engine.pool)
    if not _is_for(engine.dialect, vendor):
        drivers = _DRIVERS[vendor, engine.dialect.is_async]
        fresh = _substitutes.get(engine) or _create(vendor, drivers, url)
        # Since SQLAlchemy 2.0, `handle_error` listeners belong to the dialect, so they have to be
        # copied to the new one. A library may use one to raise its own exception for a duplicate
        # key, and the application then catches that exception.
        if handlers := getattr(engine.dialect.dispatch, "handle_error", None):
            event = import_module("sqlalchemy.event")
            for handler in handlers.listeners:
                event.listen(fresh.dialect, "handle_error", handler, retval=True)
        engine.dialect, engine.pool = fresh.dialect, fresh.pool
        engine.url = url.set(drivername=fresh.url.drivername)
        return
    engine.url = url.set(drivername=engine.url.drivername)
    engine.pool = engine.pool.recreate()
    if has_own_creator(engine.pool):
        driver = engine.dialect.driver
        if driver == "psycopg" and engine.dialect.is_async:
            driver = "psycopg_async"
        engine.pool._creator = _create(vendor, (driver,), url).pool._creator


@functools.cache
def _has_dialect(vendor: str, driver: str) -> bool:
    """Returns whether SQLAlchemy supports a driver. For example, version 1.4 lacks psycopg 3.

    The result is cached, because SQLAlchemy searches all installed packages for an unknown dialect.
    """
    try:
        import_module("sqlalchemy.engine").make_url(f"{vendor}+{driver}://").get_dialect()
    except import_module("sqlalchemy.exc").NoSuchModuleError:
        return False
    return True


def _create(vendor: str, drivers: tuple[str, ...], url: Any) -> Any:
    """Returns an engine with the first driver that is installed, or else one that fails on use."""
    sqlalchemy = import_module("sqlalchemy")
    usable = []
    for driver in (each for each in drivers if _has_dialect(vendor, each)):
        try:
            return sqlalchemy.create_engine(url.set(drivername=f"{vendor}+{driver}"))
        except ImportError:
            usable.append(driver)

    def fail() -> None:
        raise ImportError(f"this engine needs one of these drivers: {', '.join(usable)}")

    return sqlalchemy.create_engine("sqlite://", creator=fail)
