"""Reloads the model objects among a function's arguments before a race calls that function.

A real caller would have read these objects from the database just before the call. With the test's
stale objects, even two calls that run one after another would both start from the same old values.
A lost update would then look like the correct result.

A field that the test has changed without saving it is an input of the call, and keeps its value.
"""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from django.core.exceptions import ValidationError
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model, Q, QuerySet
from django.db.models.sql import Query

from rowlock._scan.guard import is_interruption
from rowlock._scan.recorder import Skip

# Runs a query with its parameters on the test's own connection, and returns its rows.
Fetch = Callable[[str, object], Iterable[Sequence[object]]]


class Arguments:
    """The saved model objects among the arguments of a call, and their cached related objects."""

    def __init__(self, objects: Iterable[object]) -> None:
        """Copies the values of the objects' fields, before the call can change them."""
        pending: list[Any] = list(objects)
        self._querysets = [each for each in pending if issubclass(type(each), QuerySet)]
        found = {}
        for each in pending:
            # If the called function is the model's `__init__`, the object has no `_state` yet.
            if issubclass(type(each), Model) and "_state" in vars(each) and id(each) not in found:
                found[id(each)] = each
                pending += each._state.fields_cache.values()
        self._saved = [
            (each, each.pk, _values(each))
            for each in found.values()
            if not each._state.adding and each._state.db == DEFAULT_DB_ALIAS and each.pk is not None
        ]

    def unchanged_fields(self, fetch: Fetch) -> list[list[str]]:
        """Returns, for each object, the fields that matched its row when the call began.

        The test has changed the other fields without saving them. This runs in the test process,
        and must run before the call's first write.
        """
        try:
            return [_unchanged(*each, fetch) for each in self._saved]
        except Exception as error:
            if is_interruption(error):
                raise
            # Any error is possible, since a custom field runs code of the application.
            raise Skip(
                "the scan could not reload the model objects among the function's arguments, "
                f"because reading their rows raised {type(error).__name__}",
                "add a test of the request or the task that calls the function",
            ) from None

    def load(self, unchanged: list[list[str]]) -> bool:
        """Reloads fields of the objects from the database, before the call is replayed.

        `unchanged` is the result of `unchanged_fields`. Returns false if a row has been deleted.
        """
        for queryset in self._querysets:
            queryset._result_cache, queryset._prefetch_done = None, False
        by_model = collections.defaultdict(list)
        for (each, key, _), names in zip(self._saved, unchanged, strict=True):
            if names:
                by_model[type(each)].append((each, each._meta.pk.to_python(key), names))
        for model, objects in by_model.items():
            columns = sorted({name for *_, names in objects for name in names})
            found = _compiler(model, [key for _, key, _ in objects], ["pk", *columns])
            rows = {key: dict(zip(columns, row, strict=True)) for key, *row in found.results_iter()}
            for each, key, names in objects:
                if key not in rows:
                    return False
                _update(each, {name: rows[key][name] for name in names})
        return True


def _unchanged(instance: Any, key: object, values: dict[str, object], fetch: Fetch) -> list[str]:
    compiler = _compiler(type(instance), [key], list(values))
    # `fetch` bypasses the ORM's cursor, since the test may count the queries that go through it.
    row = next(iter(compiler.results_iter([fetch(*compiler.as_sql())])), ())
    names = []
    for (name, value), stored in zip(values.items(), row, strict=False):
        # After `create(price="9.99")`, the object has a string, and its row has a number.
        if type(value) in (str, int, float) and type(value) is not type(stored):
            with contextlib.suppress(ValidationError, TypeError, ValueError):
                value = instance._meta.get_field(name).to_python(value)
        if (value == stored) is True:
            names.append(name)
    return names


def _values(instance: Any) -> dict[str, object]:
    """Returns a copy of the values of the fields that a model object has loaded.

    It reads ``__dict__``, because accessing a deferred field as an attribute would send a query.
    """
    names = (field.attname for field in instance._meta.concrete_fields)
    return {name: _copy(vars(instance)[name]) for name in names if name in vars(instance)}


def _copy(value: Any) -> object:
    """Copies the containers in a value of a JSON or array field, which a call may change."""
    if type(value) is dict:
        return {key: _copy(each) for key, each in value.items()}
    return list(map(_copy, value)) if type(value) is list else value


def _compiler(model: Any, keys: list[object], columns: list[str]) -> Any:
    """Builds a query for the rows with these primary keys.

    It bypasses the model's manager, which may filter out rows or be a mock.
    """
    query = Query(model)
    query.add_q(Q(pk__in=keys) if len(keys) > 1 else Q(pk=keys[0]))
    query.set_values(columns)
    query.clear_ordering(True)
    return query.get_compiler(DEFAULT_DB_ALIAS)


def _update(instance: Any, values: dict[str, object]) -> None:
    """Sets fields of a model object to the values that have been read from its row.

    Unlike ``refresh_from_db``, it keeps a cached related object, which the test may have modified,
    unless the foreign key has changed.
    """
    own = vars(instance)
    own.pop("_prefetched_objects_cache", None)
    for field in instance._meta.concrete_fields:
        if field.attname in values and own[field.attname] != values[field.attname]:
            own[field.attname] = values[field.attname]
            if field.is_relation and field.is_cached(instance):
                field.delete_cached_value(instance)
