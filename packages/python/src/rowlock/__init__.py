"""Finds race conditions in Python code that talks to PostgreSQL, MySQL, MariaDB or SQLite.

Under pytest, the fixture ``rowlock`` provides an `Explorer`. Elsewhere, create one directly.
"""

import importlib
from typing import TYPE_CHECKING

__all__ = ["Explorer", "Request", "Result", "RowlockError", "Verdict", "find_binary", "report"]

if TYPE_CHECKING:
    from rowlock._binary import find_binary
    from rowlock._explorer import Explorer
    from rowlock._http import Request
    from rowlock._report import report
    from rowlock._result import Result, RowlockError, Verdict
else:
    # Every run of pytest imports this package for its plugin, so the modules load on first use.
    _MODULES = {
        "Explorer": "_explorer",
        "Request": "_http",
        "Result": "_result",
        "RowlockError": "_result",
        "Verdict": "_result",
        "find_binary": "_binary",
        "report": "_report",
    }

    def __getattr__(name):
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = importlib.import_module(f"{__name__}.{_MODULES[name]}")
        globals()[name] = getattr(module, name)
        return globals()[name]

    def __dir__():
        return sorted({*globals(), *__all__})
