"""Tells the application's code from that of its tests and of libraries.

It runs while a test has its mocks in place, so it uses nothing but the methods of strings.
"""

from __future__ import annotations

import enum
import functools
import os
import sys
from types import CodeType, FunctionType, ModuleType
from typing import Any

# Bound here, since tests change the directory.
_PROJECT = os.getcwd().split(os.sep)
_LIBRARIES = (os.path.dirname(os.__file__), os.path.dirname(os.path.dirname(__file__)))

# The usual names of the modules and packages that hold tests and their helpers.
_TEST_NAMES = frozenset("conftest factories test testing tests".split())
# The application imports none of these.
_TEST_LIBRARIES = tuple("_pytest factory mock model_bakery polyfactory pytest unittest".split())


class Source(enum.Enum):
    APPLICATION = enum.auto()
    TEST = enum.auto()
    LIBRARY = enum.auto()


def is_application(path: str) -> bool:
    return of_file(path) is Source.APPLICATION


def of_class(kind: type) -> Source:
    """Returns the source of the module that defines a class."""
    module = sys.modules.get(str(vars(kind).get("__module__")))
    path = getattr(module, "__dict__", {}).get("__file__")
    return of_file(path) if type(path) is str else Source.LIBRARY


def is_in(module: object, packages: tuple[str, ...]) -> bool:
    """Returns whether the name of a module is one of `packages`, or lies within one."""
    return type(module) is str and _is_in(module, packages)


@functools.cache
def _is_in(module: str, packages: tuple[str, ...]) -> bool:
    return any(f"{module}.".startswith(f"{package}.") for package in packages)


def inherits(kind: type, module: str, name: str) -> bool:
    """Like `issubclass`, for a class of a library that may not be installed."""
    return any((each.__module__, each.__name__) == (module, name) for each in kind.__mro__)


@functools.cache
def of_file(path: str) -> Source:
    parts = path.split(os.sep)
    is_installed = "site-packages" in parts or "dist-packages" in parts
    if is_installed or path.startswith(("<", *(each + os.sep for each in _LIBRARIES))):
        return Source.LIBRARY
    # The project itself may lie in a directory with such a name.
    for directory in _PROJECT:
        if parts[:1] != [directory]:
            break
        del parts[0]
    *packages, module = (part.removesuffix(".py") for part in parts)
    is_collected = module.startswith("test_") or module.endswith("_test")
    if is_collected or not _TEST_NAMES.isdisjoint([*packages, module]):
        return Source.TEST
    variables = _variables(path)
    if "Migration" in variables or "down_revision" in variables:
        # Production runs a migration of Django or Alembic only once.
        return Source.LIBRARY
    return Source.TEST if _imports_test_library(variables) else Source.APPLICATION


def place(code: CodeType) -> str:
    """Identifies a function in all processes that run tests."""
    return f"{code.co_filename}:{code.co_firstlineno}"


def _variables(path: str) -> dict[str, Any]:
    """Returns the global variables of the module with this file."""
    # Reading an attribute would load a lazy module.
    modules = (vars(each) for each in list(sys.modules.values()) if type(each) is ModuleType)
    return next((each for each in modules if each.get("__file__") == path), {})


def _imports_test_library(variables: dict[str, Any]) -> bool:
    for value in list(variables.values()):
        if type(value) is ModuleType:
            modules = [vars(value).get("__name__")]
        elif type(value) is FunctionType:
            modules = [value.__module__]
        elif issubclass(type(value), type):
            modules = [each.__module__ for each in value.__mro__]
        else:
            continue
        if any(is_in(module, _TEST_LIBRARIES) for module in modules):
            return True
    return False
