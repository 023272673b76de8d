"""Makes racing requests share the caches of cachelib, and so those of Flask-Caching.

During a race, the entries are kept in the database table of the module `cache`.

A *local* cache is a ``SimpleCache`` or a ``NullCache``, which tests use in place of a cache server.
It has no address that would show whether two requests use the same cache, so `Snapshot` gives it a
name. Two tests that each create their own ``SimpleCache`` without Flask-Caching would not share a
lock, so their requests are not raced against each other.
"""

from __future__ import annotations

import functools
import itertools
import pickle
import sys
import weakref
from collections.abc import Callable, Iterator
from datetime import timedelta
from importlib import import_module
from os import getpid
from typing import Any

from rowlock._scan import cache, sources
from rowlock._scan.guard import guard
from rowlock._scan.recorder import Request, clock, observe_locks
from rowlock._sqlalchemy import instances

_SIMPLE = "cachelib.simple", "SimpleCache"
_LOCAL = _SIMPLE, ("cachelib.base", "NullCache"), ("flask_caching.backends.nullcache", "NullCache")
_FILES = "cachelib.file", "FileSystemCache"
_FLASK = "flask_caching.backends.base", "BaseCache"

# The live instances of `SimpleCache` and `NullCache`, by a serial number that is unique in this
# process. The number is a string because it becomes a key of a JSON object.
_local: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
_serials = map(str, itertools.count())


def install() -> None:
    """Hooks into cachelib, to track its in-process caches and the locks taken with ``add``.

    Tracking the caches as they are created avoids a search of the heap before each request.
    """
    for each in instances("cachelib", "BaseCache"):
        _track(each)
    base = import_module("cachelib").BaseCache
    initialize = base.__init__

    @functools.wraps(initialize)
    def initialize_and_track(backend: Any, *arguments: Any, **keywords: Any) -> None:
        with guard:
            _track(backend)
        initialize(backend, *arguments, **keywords)

    base.__init__ = initialize_and_track
    for backend in {*_backends(), import_module("cachelib").FileSystemCache}:
        observe_locks(backend)


def is_used() -> bool:
    return "cachelib" in sys.modules


def _track(backend: object) -> None:
    if any(sources.inherits(type(backend), *each) for each in _LOCAL) and not _serial(backend):
        _local[next(_serials)] = backend


def _serial(backend: object) -> str | None:
    return next((serial for serial, each in _local.items() if each is backend), None)


class Snapshot:
    """A copy of the entries of the in-process caches at the start of a request.

    The copy cannot wait until the database rows are read, at the request's first SQL statement. By
    then the request may already have taken a lock with ``cache.add``.
    """

    def __init__(self) -> None:
        self._contents = {
            serial: dict(vars(each).get("_cache", ())) for serial, each in _local.items()
        }

    @functools.cached_property
    def _names(self) -> dict[str, str]:
        """Maps the serial number of each in-process cache to its name in the shared cache table.

        Caches with the same name share their entries in a race. Each test often creates a new Flask
        application, and the requests of two such tests must still compete for the same lock. So a
        cache of Flask-Caching is named after its position in the current application, and the
        caches of other applications are omitted. Any other cache is named after its serial number.
        """
        flask = sys.modules.get("flask")
        own = flask and flask.has_app_context() and flask.current_app.extensions.get("cache")
        backends = list(own.values()) if isinstance(own, dict) else []
        names = {}
        for serial, each in _local.items():
            if each in backends:
                names[serial] = f"flask:{backends.index(each)}"
            elif not (backends and sources.inherits(type(each), *_FLASK)):
                names[serial] = serial
        return names

    def identity(self) -> object:
        """Returns a value that is equal for two requests if they use the same names for caches.

        Two requests are raced together only if it is equal. For example, it differs for two tests
        that each create a plain ``SimpleCache``. Their requests would use separate caches in a
        race, so both would succeed in taking the same lock, and the race would be a false alarm.
        """
        serials = [int(serial) for serial, name in self._names.items() if name == serial]
        return (getpid(), max(serials)) if serials else None

    def additions(self, target: str, request: Request) -> dict[str, str]:
        """Returns the SQL scripts that create the shared cache table and fill it with the entries.

        It also saves the names of the caches in `request.hints`, where `share` finds them.
        """
        request.hints["stores"] = self._names
        return cache.additions(target, self._entries(), clock())

    def _entries(self) -> Iterator[cache.Entry]:
        for serial, backend in list(_local.items()):
            if name := self._names.get(serial):
                for key, (expiry, data) in self._contents.get(serial, {}).items():
                    # cachelib stores None for a value that it could not serialize.
                    if data is not None:
                        yield name, str(key), _pickled(backend, data), expiry or None


def _pickled(backend: Any, data: bytes) -> bytes:
    """Converts a value, as a cache backend has stored it, to a pickle.

    A value that already is a pickle is returned without loading it, since loading could run the
    application's code.
    """
    serializer = getattr(backend, "serializer", pickle)
    if (
        serializer is pickle
        or type(serializer) is sys.modules["cachelib.serializers"].SimpleSerializer
    ):
        return data
    return pickle.dumps(serializer.loads(data))


def share(target: str, request: Request, connect: Callable[[], Any]) -> None:
    """Replaces the methods of cachelib's backends by ones that use the shared cache table.

    It does nothing if no such table was set up for `request`. Call it only in the forked process
    that replays the request, since it changes the classes permanently.
    """
    if "stores" not in request.hints:
        return
    _Shared.connection, _Shared.names = cache.Connection(target, connect), request.hints["stores"]
    base = import_module("cachelib").BaseCache
    # The base class implements these with the methods for one key.
    methods = {
        name: vars(base)[name] for name in ("get_many", "get_dict", "set_many", "delete_many")
    }
    methods["unlink"] = base.delete_many
    for backend in _backends():
        for name, method in {**methods, **vars(_Shared)}.items():
            if callable(method) and not name.startswith("__"):
                setattr(backend, name, method)


def _backends() -> set[type]:
    """Returns the backend classes of cachelib and Flask-Caching that a race redirects to a table.

    A backend that the application defines is not among them, since its methods may add a prefix or
    use the database. Nor is ``FileSystemCache``, since racing requests already share their files.
    """
    kinds = [import_module("cachelib").BaseCache]
    for each in kinds:
        kinds += each.__subclasses__()
    return {
        each
        for each in kinds
        if sources.is_in(each.__module__, ("cachelib", "flask_caching"))
        and each.__name__ != "BaseCache"
        and not sources.inherits(each, *_FILES)
    }


class _Shared:
    """The methods that are copied into cachelib's backends, to make them use the shared table."""

    connection: cache.Connection
    names: dict[str, str]

    def add(self, key: object, value: object, timeout: Any = None) -> bool:
        if _is_over(self, timeout):
            return not _Shared.has(self, key)
        return _store(self).add(str(key), value)

    def set(self, key: object, value: object, timeout: Any = None) -> bool:
        if _is_over(self, timeout):
            _store(self).delete(str(key))
        else:
            _store(self).set(str(key), value)
        return True

    def get(self, key: object) -> Any:
        return _store(self).get(str(key))

    def has(self, key: object) -> bool:
        missing = object()
        return _store(self).get(str(key), missing) is not missing

    def delete(self, key: object) -> bool:
        return _store(self).delete(str(key))

    def inc(self, key: object, delta: int = 1) -> int:
        """Adds `delta` to an entry. As in Redis, this is atomic for an integer.

        A missing key counts as 0.
        """
        store, key = _store(self), str(key)
        if (total := store.increment(key, delta)) is not None:
            return total
        if store.add(key, delta):
            return delta
        # Another request may have added the key between those two statements.
        if (total := store.increment(key, delta)) is not None:
            return total
        # The key is gone again, or has a value such as a float, which Redis could not increment.
        value: int = (store.get(key) or 0) + delta
        store.set(key, value)
        return value

    def dec(self, key: object, delta: int = 1) -> int:
        return _Shared.inc(self, key, -delta)

    def clear(self) -> bool:
        _store(self).clear()
        return True


def _store(backend: object) -> cache.Store:
    if serial := _serial(backend):
        # A cache that is created during the request is not in `names`, and has a different serial
        # number in each test. Such caches are named after their class, so that they share their
        # entries. Otherwise both racing requests could take the same lock.
        name = _Shared.names.get(serial, type(backend).__name__)
    else:
        prefix = getattr(backend, "key_prefix", "")
        name = f"{type(backend).__name__}:{prefix() if callable(prefix) else prefix}"
    return cache.Store(_Shared.connection, name)


def _is_over(backend: Any, timeout: float | timedelta | None) -> bool:
    """Returns whether an entry with this timeout expires immediately.

    That is so only for a negative timeout in a ``SimpleCache``. A timeout of 0 means that the entry
    never expires, and in Redis so does -1.
    """
    timeout = backend.default_timeout if timeout is None else timeout
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    return sources.inherits(type(backend), *_SIMPLE) and seconds < 0
