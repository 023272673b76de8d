"""Tells the application's code from that of its tests and of libraries.

It runs while a test has its mocks in place, so it uses nothing but the methods of strings.
"""

from __future__ import annotations

import enum
import functools
import os
import sys

# Bound here, since tests change the directory.
_PROJECT = os.getcwd().split(os.sep)
_LIBRARIES = (os.path.dirname(os.__file__), os.path.dirname(os.path.dirname(__file__)))

# The words in the names of the files and directories that hold tests and their helpers.
_TEST_WORDS = frozenset(
    "conftest factories fixtures test testcase testcases testing tests testutil testutils".split()
)
# The application imports none of these.
_TEST_LIBRARIES = frozenset("_pytest factory mock model_bakery polyfactory pytest unittest".split())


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
    words = "_".join(parts).removesuffix(".py").split("_")
    is_test = not _TEST_WORDS.isdisjoint(words) or _imports_test_library(path)
    return Source.TEST if is_test else Source.APPLICATION


def _imports_test_library(path: str) -> bool:
    # Reading an attribute would load a lazy module.
    modules = (vars(each) for each in list(sys.modules.values()) if type(each) is type(sys))
    variables = next((each for each in modules if each.get("__file__") == path), {})
    for value in list(variables.values()):
        if type(value) is type(sys):
            module = vars(value).get("__name__")
        elif type(value) is type(inherits) or issubclass(type(value), type):
            module = value.__module__
        else:
            continue
        if str(module).partition(".")[0] in _TEST_LIBRARIES:
            return True
    return False
