"""The adapter for redis-py, which notices the requests that seem to take a lock in Redis.

A scan does not control the order of Redis commands, so such a lock does not work in a race. With
fakeredis, ``rowlock`` reports the request's findings for review. With a server, it skips the
request.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Sequence
from traceback import walk_stack
from typing import Any

from rowlock._scan import sources
from rowlock._scan.guard import guard, text_of
from rowlock._scan.locks import KeyChange, RedisKey
from rowlock._scan.recorder import session

# The modules of redis-py that define clients and pipelines. Older versions lack some of them.
_MODULES = ("redis.client", "redis.cluster", "redis.asyncio.client", "redis.asyncio.cluster")
_CLASSES = ("Redis", "Pipeline", "RedisCluster", "ClusterPipeline")

# In a race, a shared table replaces the caches of these packages, so their locks do work.
_SHARED_CACHES = ("cachelib", "django.core.cache", "django_redis", "flask_caching")

# The commands with which an application can take or release a lock.
_CHANGES = {
    **dict.fromkeys(["HSETNX", "MSETNX", "SETNX"], KeyChange.CLAIM),
    **dict.fromkeys(["HINCRBY", "INCR", "INCRBY", "SADD", "ZADD"], KeyChange.ADD),
    **dict.fromkeys(["DEL", "GETDEL", "HDEL", "SREM", "UNLINK", "ZREM"], KeyChange.REMOVE),
    **dict.fromkeys("DECR DECRBY GETSET HSET PSETEX SET SETEX".split(), KeyChange.OTHER),
}
_SCRIPTS = ("EVAL", "EVALSHA")


def install() -> None:
    for module in _MODULES:
        for name in _CLASSES:
            client = getattr(sys.modules.get(module), name, None)
            if isinstance(client, type) and "execute_command" in vars(client):
                observe(client)


def observe(client_class: Any) -> None:
    """Wraps the method through which a class of redis-py sends all its commands."""
    execute = client_class.execute_command

    def note_and_execute(client: Any, *words: Any, **options: Any) -> Any:
        if session.running:
            with guard:
                _note(client, words)
        return execute(client, *words, **options)

    async def note_and_await(client: Any, *words: Any, **options: Any) -> Any:
        return await note_and_execute(client, *words, **options)

    wrapper = note_and_await if inspect.iscoroutinefunction(execute) else note_and_execute
    client_class.execute_command = functools.wraps(execute)(wrapper)


def _note(client: Any, words: Sequence[object]) -> None:
    command = _text(words[0]).upper() if words else ""
    if not (keys := _changed_keys(command, words[1:])) or _is_in_shared_cache():
        return
    has_nx = command == "SET" and any(_text(option).upper() == "NX" for option in words[3:])
    change = KeyChange.CLAIM if has_nx else _CHANGES.get(command, KeyChange.OTHER)
    script = _text(words[1]) if command in _SCRIPTS else None
    for request in list(session.running):
        request.has_changed_memory |= _is_fake(client)
        for key in keys:
            request.redis_keys.note_change(RedisKey(_text(key), _is_fake(client)), change, script)


def _changed_keys(command: str, arguments: Sequence[object]) -> Sequence[object]:
    if command in ("DEL", "UNLINK"):
        return arguments
    # A script is followed by the number of the keys that it may change, and by those keys.
    if command in _SCRIPTS:
        return arguments[2 : 2 + int(_text(arguments[1]))]
    return arguments[:1] if command in _CHANGES else ()


def _is_in_shared_cache() -> bool:
    # A decorator of these packages may surround the whole view, so only the frames up to the
    # application count.
    for frame, _ in walk_stack(sys._getframe()):
        if sources.is_application(frame.f_code.co_filename):
            break
        if sources.is_in(frame.f_globals.get("__name__"), _SHARED_CACHES):
            return True
    return False


def _is_fake(client: Any) -> bool:
    connection = getattr(getattr(client, "connection_pool", None), "connection_class", None)
    classes = (*type(client).__mro__, *getattr(connection, "__mro__", ()))
    return any(sources.is_in(each.__module__, ("fakeredis",)) for each in classes)


def _text(word: object) -> str:
    data = word if type(word) is bytes else text_of(word).encode(errors="replace")
    return data.decode(errors="replace")
