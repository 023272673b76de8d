"""Translates SQLAlchemy models from SQLite to the database server on which the races run.

If the tests use SQLite, the models may never have been used with a server. This module removes or
replaces the features that only SQLite accepts, where the tables then still behave as they did in
the test. ``rowlock`` itself handles any statement that the server still rejects.
"""

from __future__ import annotations

import re
from importlib import import_module
from typing import Any

import sqlalchemy as sa

from rowlock._drivers import vendor_of
from rowlock._scan.recorder import Schema, session

# The longest name in PostgreSQL. MySQL allows one more character.
_NAME_CHARS_MAX = 63
# MySQL needs a length for a string in a key.
_KEY_CHARS = 255

_NUMBER = re.compile(r"\(?([-+]?\d+(?:\.\d*)?)\)?")

# SQLite expressions that convert a stored value for PostgreSQL. On SQLite, SQLAlchemy stores an
# interval as a timestamp relative to 1970-01-01, and a UUID may be stored as 16 bytes.
_INTERVAL = (
    "strftime('%s', substr({0}, 1, 19)) || ' seconds 0' || substr({0}, 21) || ' microseconds'"
)
_UUID = "CASE typeof({0}) WHEN 'blob' THEN hex({0}) ELSE {0} END"


def schema(models: Any, target: str, *, is_translated: bool) -> Schema:
    """Returns the SQL that creates the tables of a ``MetaData`` on the database `target`.

    `is_translated` says that the tests use SQLite. The tables are then modified for the server, so
    `models` must be a copy of the application's ``MetaData``.
    """
    statements: list[tuple[Any, str]] = []
    omitted: set[str] = set()

    def add(statement: Any, *_: object, **__: object) -> None:
        element = statement.element
        table = element if isinstance(element, sa.Table) else getattr(element, "table", None)
        try:
            statements.append((element, f"{statement.compile(dialect=dialect)};\n"))
        except Exception as error:
            if not is_translated or table is None:
                raise
            if element is table or getattr(element, "unique", False):
                omitted.add(table.name)
                session.notes.add(
                    f"Requests that use the table `{table.name}` cannot be raced, because its "
                    f"model cannot be translated from SQLite to {target} ({error}). To race them, "
                    "run the tests on the database that production uses."
                )

    # With this style, a percent sign is not doubled.
    engine = sa.create_mock_engine(f"{vendor_of(target)}://", add, paramstyle="named")
    dialect = engine.dialect
    conversions = _translate(models, dialect) if is_translated else []
    models.create_all(engine, checkfirst=False)
    script = "".join(sql for element, sql in statements if not _tables(element) & omitted)
    if is_translated and dialect.name == "postgresql":
        tables = (table for table in models.tables.values() if table.name not in omitted)
        script += "".join(_own_sequence(table, dialect) for table in tables)
    return Schema(script, conversions)


def use_plain_enums() -> None:
    """Makes SQLAlchemy send an `Enum` to PostgreSQL as text.

    A schema that was translated from SQLite has text columns in place of native enum types.
    """
    import_module("sqlalchemy.dialects.postgresql.base").PGDialect.supports_native_enum = False


def _tables(element: Any) -> set[str]:
    """Returns the names of the tables without which an object cannot be created."""
    if isinstance(element, sa.Table):
        return {element.name}
    tables = [getattr(element, name, None) for name in ("table", "referred_table")]
    return {table.name for table in tables if table is not None}


def _translate(models: Any, dialect: Any) -> list[tuple[str, str, str]]:
    """Modifies tables that were written for SQLite so that `dialect` can create them.

    Returns the columns whose values have to be converted, as in `Schema.conversions`.
    """
    is_postgres = dialect.name == "postgresql"
    # Use text columns for enums on PostgreSQL. Its native enum types need distinct names, and would
    # reject the other strings that SQLite may have stored.
    dialect.supports_native_enum = not is_postgres
    names = set(models.tables)
    conversions = []
    for table in models.tables.values():
        for key in table.foreign_key_constraints:
            # SQLite accepts a foreign key to any column, but a server may not. With a separate
            # `ALTER TABLE`, a rejected foreign key does not keep the table from being created.
            key.use_alter = True
        for each in sorted([*table.constraints, *table.indexes], key=lambda each: str(each.name)):
            _rename(each, names)
        for index in table.indexes:
            condition = index.dialect_options["sqlite"]["where"]
            if is_postgres and index.dialect_options["postgresql"]["where"] is None:
                index.dialect_options["postgresql"]["where"] = condition
        for column in table.columns:
            _translate_column(column, dialect)
            if is_postgres and (template := _conversion(column.type)):
                quoted = dialect.identifier_preparer.quote_identifier(column.name)
                conversions.append((table.name, column.name, template.format(quoted)))
    return conversions


def _rename(constraint: Any, taken: set[str]) -> None:
    """Renames a constraint or an index if its name is too long for a server, or is in `taken`.

    SQLite allows names of any length, and does not require those of constraints to be unique.
    """
    if not isinstance(name := constraint.name, str):
        return
    if name in taken or len(name.encode()) > _NAME_CHARS_MAX:
        suffix = f"_{len(taken)}"
        start = name.encode()[: _NAME_CHARS_MAX - len(suffix)].decode(errors="ignore")
        # A naming convention leaves a name of this type alone.
        name = constraint.name = sa.schema.conv(start + suffix)
    taken.add(name)


def _translate_column(column: Any, dialect: Any) -> None:
    column.type = _portable(_stored_type(column.type, dialect), dialect)
    kind = column.type
    if dialect.name != "postgresql" and isinstance(kind, sa.String):
        # MySQL lacks SQLite's collations, such as `NOCASE`, and its default one ignores case.
        kind = column.type = kind.copy()
        kind.collation = None
        if not kind.length and not isinstance(kind, sa.Text):
            column.type = sa.String(_KEY_CHARS) if _is_in_key(column) else sa.Text()
    default = getattr(column.server_default, "arg", None)
    if number := _NUMBER.fullmatch(getattr(default, "text", "")):
        # Quote a numeric default. The server converts a string literal to the column's type, but
        # PostgreSQL rejects `DEFAULT 0` for a Boolean column, for example.
        column.server_default = sa.DefaultClause(number[1])


def _is_in_key(column: Any) -> bool:
    keys = [*column.table.constraints, *column.table.indexes]
    return column.server_default is not None or any(column.name in key.columns for key in keys)


def _stored_type(kind: Any, dialect: Any) -> Any:
    """Returns the type that a dialect uses for one with variants or decorators."""
    while True:
        if variant := getattr(kind, "_variant_mapping", {}).get(dialect.name):
            kind = variant
        elif isinstance(kind, sa.TypeDecorator):
            kind = kind.type_engine(dialect)
        else:
            return kind


def _portable(kind: Any, dialect: Any) -> Any:
    """Replaces a type that is specific to another database by SQLAlchemy's generic equivalent.

    For example, ``DATETIME`` becomes ``DateTime``, and MySQL's ``TINYINT`` becomes ``Integer``.
    """
    module = type(kind).__module__
    # A type from the application or another library is kept. The server may then reject it.
    if not module.startswith("sqlalchemy.") or f".dialects.{dialect.name}." in module:
        return kind
    if isinstance(kind, sa.Enum):
        return kind
    if isinstance(kind, sa.types._Binary) and dialect.name == "postgresql":
        return sa.LargeBinary()
    try:
        return kind.as_generic()
    except (NotImplementedError, TypeError):
        return kind


def _conversion(kind: Any) -> str | None:
    return {"INTERVAL": _INTERVAL, "UUID": _UUID}.get(getattr(kind, "__visit_name__", "").upper())


def _own_sequence(table: Any, dialect: Any) -> str:
    """Returns the SQL that makes a table's primary key own the `Sequence` that its model declares.

    SQLite ignores such a sequence, so on the server it has to be advanced past the rows that are
    copied from the test. ``rowlock`` does that only for a sequence that a column owns.
    """
    names = dialect.identifier_preparer
    return "".join(
        f"ALTER SEQUENCE {names.format_sequence(key.default)} "
        f"OWNED BY {names.format_table(table)}.{names.format_column(key)};\n"
        for key in table.primary_key
        if isinstance(key.default, sa.Sequence) and not key.default.optional
    )
