"""Writes the subset of TOML that scenario files need."""

import json
import re
from collections.abc import Mapping, Sequence

# Control characters, apart from tabs and newlines, cannot appear in a literal string.
_NOT_LITERAL = re.compile(r"'''|[\x00-\x08\x0b-\x1f\x7f]")


def dumps(keys: Mapping[str, object], tables: Sequence[tuple[str, Mapping[str, object]]]) -> str:
    """Returns a document with top-level `keys`, followed by one ``[[name]]`` for each table."""
    lines = _pairs(keys)
    for name, table in tables:
        lines += ["", f"[[{name}]]", *_pairs(table)]
    return "\n".join(lines) + "\n"


def _pairs(table: Mapping[str, object]) -> list[str]:
    return [f"{_key(key)} = {_value(value)}" for key, value in table.items()]


def _key(key: str) -> str:
    return key if re.fullmatch(r"[\w-]+", key, re.ASCII) else json.dumps(key, ensure_ascii=False)


def _value(value: object) -> str:
    if isinstance(value, Mapping):
        return "{ " + ", ".join(_pairs(value)) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(_value, value)) + "]"
    # Error messages quote the file, so keep SQL as it was written where possible.
    if isinstance(value, str) and re.search(r'[\n"\\]', value) and not _NOT_LITERAL.search(value):
        return f"'''\n{value}'''"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
