"""Classifies source files as belonging to the application, to its tests, or to a library.

This module runs while a test has its mocks in place. So it uses nothing but the methods of strings,
and the system calls in `posix`, which a mock of `os` does not replace. The only exception is
`_own_files`, which runs at import time.
"""

from __future__ import annotations

import enum
import functools
import importlib.metadata
import json
import os
import posix
import re
import sys
from types import CodeType, FunctionType, ModuleType
from typing import Any

# This is read at import time, because a test may change the working directory.
_PROJECT = os.getcwd()
# The standard library and this package.
_LIBRARIES = tuple(
    os.path.realpath(directory) + "/"
    for directory in (os.path.dirname(os.__file__), os.path.dirname(os.path.dirname(__file__)))
)
# The files that mark the root directory of an installable Python project.
_BUILD_FILES = ("pyproject.toml", "setup.py")
# Matches the name that a build file or ``setup.cfg`` gives its project.
_DECLARED_NAME = re.compile(r"""(?:^|setup\()\s*name\s*=\s*["']?([\w.-]+)""", re.MULTILINE)
# Linux follows this many symbolic links in a path, and then assumes a loop.
_LINKS_MAX = 40

# The usual names of the modules and packages that hold tests and their helpers.
_TEST_NAMES = frozenset("conftest factories test testing tests".split())
# A module that imports one of these libraries counts as test code, whatever its name.
_TEST_LIBRARIES = tuple("_pytest factory mock model_bakery polyfactory pytest unittest".split())


class Source(enum.Enum):
    APPLICATION = enum.auto()
    TEST = enum.auto()
    LIBRARY = enum.auto()


def is_application(path: str) -> bool:
    return of_file(path) is Source.APPLICATION


def of_class(kind: type) -> Source:
    """Returns whether a class is defined by the application, by its tests or by a library."""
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
def of_file(name: str) -> Source:
    """Returns whether a file belongs to the application, to its tests or to a library.

    `name` is a ``co_filename`` or a ``__file__``. Code without a file counts as library code.
    """
    path = normalize(name)
    source = _source_of(path) if path and _is_library(path) else path
    if path is None or source is None:
        return Source.LIBRARY
    parts = source.split("/")
    # Ignore the directories above the project, since one may have a name such as `tests`.
    for directory in _PROJECT.split("/"):
        if len(parts) == 1 or parts[0] != directory:
            break
        del parts[0]
    *packages, module = (part.removesuffix(".py") for part in parts)
    is_collected = module.startswith("test_") or module.endswith("_test")
    if is_collected or not _TEST_NAMES.isdisjoint([*packages, module]):
        return Source.TEST
    variables = _variables(path)
    if "Migration" in variables or "down_revision" in variables:
        # Production runs a migration of Django or Alembic only once, so it cannot race with itself.
        return Source.LIBRARY
    return Source.TEST if _imports_test_library(variables) else Source.APPLICATION


def place(code: CodeType) -> str:
    """Returns a function's file and first line, as a key that is the same in all test processes."""
    # `!a` escapes the name of the file, which may not be valid Unicode.
    return f"{normalize(code.co_filename)!a}:{code.co_firstlineno}"


@functools.cache
def normalize(name: str) -> str | None:
    """Returns the absolute path of the file with this name, or None if it is not that of a file.

    `compile` accepts any name, such as ``<string>`` or an empty one. An absolute name is taken for
    a file even if that has been deleted. A relative name must exist, either in the directory in
    which the scan started or in the current one, since a test may have changed the directory.
    """
    if not name or name.startswith("<"):
        return None
    try:
        if name.startswith("/"):
            return _resolve(name)
        if posix.access(f"{_PROJECT}/{name}", posix.F_OK):
            return _resolve(f"{_PROJECT}/{name}")
        if posix.access(name, posix.F_OK):
            return _resolve(f"{posix.getcwd()}/{name}")
    except (OSError, ValueError):
        # The name has a character such as NUL, or the current directory has been deleted.
        pass
    return None


def _resolve(absolute: str) -> str | None:
    """Like `os.path.realpath`, whose system calls a test may mock. Returns None for a loop.

    It follows no link within a library, because an installer such as uv can fill ``site-packages``
    with links to its cache, whose path does not show that the files are installed.
    """
    path, pending, links = "", absolute.split("/"), 0
    while pending:
        part = pending.pop(0)
        if part == "..":
            path = path.rpartition("/")[0]
        elif part not in ("", "."):
            child = f"{path}/{part}"
            target = None if _is_library(child) else _link_target(child)
            if target is None:
                path = child
                continue
            links += 1
            if links > _LINKS_MAX:
                return None
            pending[:0] = target.split("/")
            path = "" if target.startswith("/") else path
    return path or None


def _link_target(path: str) -> str | None:
    try:
        return posix.readlink(path)
    except OSError:
        return None


def _is_library(path: str) -> bool:
    parts = path.split("/")
    return "site-packages" in parts or "dist-packages" in parts or path.startswith(_LIBRARIES)


def _source_of(path: str) -> str | None:
    """Returns the file of the project from which a file was installed, as by ``pip install .``.

    For one of the `_own_files` whose source is elsewhere, the result need not exist.
    """
    _, is_installed, name = path.rpartition("-packages/")
    if not is_installed or name.startswith("rowlock/"):
        return None
    files = (f"{each}/{name}" for each in _source_directories(_PROJECT))
    assumed = f"{_PROJECT}/{name}" if name in _OWN_FILES else None
    return next((file for file in files if file != path and _exists(file)), assumed)


def _own_files(start: str) -> frozenset[str]:
    """Returns the installed files of the user's own distributions, such as ``shop/views.py``.

    Such a distribution has the name that the project around `start` declares, or was installed from
    a local directory. The stack logger has a copy of this rule too; see `_source_directories`.
    """
    names: set[str] = set()
    for root in _source_directories(start)[:1]:
        for file in (*_BUILD_FILES, "setup.cfg"):
            if _exists(f"{root}/{file}"):
                with open(f"{root}/{file}", encoding="utf-8", errors="replace") as source:
                    names.update(map(_canonical, _DECLARED_NAME.findall(source.read())[:1]))
    own = (each for each in importlib.metadata.distributions() if _is_own(each, names))
    records = (each.read_text("RECORD") or "" for each in own)
    return frozenset(line.rsplit(",", 2)[0] for record in records for line in record.splitlines())


def _canonical(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()


def _is_own(distribution: importlib.metadata.Distribution, names: set[str]) -> bool:
    try:
        # PEP 610 defines this file. Conda keeps the one from the machine that has built a package.
        origin = json.loads(distribution.read_text("direct_url.json") or "{}")
        if "dir_info" in origin and (distribution.read_text("INSTALLER") or "").strip() != "conda":
            return True
        return bool(names) and _canonical(distribution.metadata["Name"] or "") in names
    except (KeyError, OSError, TypeError, ValueError):
        # The metadata is damaged, which does not keep Python from importing the package.
        return False


@functools.cache
def _source_directories(start: str) -> list[str]:
    """Returns the directories that may have the source of an installed copy of the project.

    Those are the nearest directory with a build file such as ``pyproject.toml``, from `start`
    upward, and its ``src``. Other subdirectories do not count, since one such as ``vendor`` may
    hold a copy of a library.

    ``wire/program/src/stack_logger/sitecustomize.py``, which finds the source lines for a report,
    has a copy of this rule, because it cannot import this package.
    """
    root = start
    while root and not any(_exists(f"{root}/{name}") for name in _BUILD_FILES):
        root = root.rpartition("/")[0]
    return [root, f"{root}/src"] if root else []


def _exists(path: str) -> bool:
    return posix.access(path, posix.R_OK)


def _variables(path: str) -> dict[str, Any]:
    """Returns the global variables of the module whose file has this normalized path."""
    # Reading an attribute would load a lazy module.
    modules = (vars(each) for each in list(sys.modules.values()) if type(each) is ModuleType)
    for variables in modules:
        if type(name := variables.get("__file__")) is str and normalize(name) == path:
            return variables
    return {}


def _imports_test_library(variables: dict[str, Any]) -> bool:
    for name, value in list(variables.items()):
        # pytest adds `@pytest_ar` to every module of a package that registers a plugin.
        if type(name) is str and name.startswith("@"):
            continue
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


_OWN_FILES = _own_files(_PROJECT)
