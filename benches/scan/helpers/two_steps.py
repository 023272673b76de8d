"""Adds a method to Django's query sets that does the work of `update`, but can lose an update."""

from typing import Any

from django.db.models import QuerySet


def update_in_two_steps(self: QuerySet, **values: Any) -> int:
    """Selects the results of expressions such as `F("n") + 1`, and writes them to each row."""
    expressions = {k: v for k, v in values.items() if hasattr(v, "resolve_expression")}
    rows = list(self.order_by("pk").values_list("pk", *expressions.values()))
    for key, *results in rows:
        constants = values | dict(zip(expressions, results, strict=True))
        QuerySet(self.model, using=self.db).filter(pk=key).update(**constants)
    return len(rows)


QuerySet.update_in_two_steps = update_in_two_steps
