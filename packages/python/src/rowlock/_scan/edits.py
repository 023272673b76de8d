"""Finds the functions that a pull request changes, by comparing syntax trees.

Comments, docstrings, formatting and the position of a function in its file do not count. A function
has changed if its body, its parameters or its decorators have changed, or the bases or decorators
of its class. It has also changed if it uses a constant, an import or a class attribute of its
module whose definition has changed.
"""

from __future__ import annotations

import ast
import collections
import copy
import inspect
import os
import sys
import warnings
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple

from rowlock._scan import sources

_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
# The names of decorators that cache the result of a function.
_CACHES = {"cache", "cached", "cached_property", "lru_cache", "memoize"}
# Changes to these files are ignored, since a Python application only serves them to a browser.
_SCRIPTS = (".js", ".jsx", ".mjs", ".svelte", ".ts", ".tsx", ".vue")


class _Function(NamedTuple):
    """The definition of a function or a method, without the functions that are nested in it.

    Attributes:
        name: Its name, qualified by the classes and functions around it, such as ``Order.pay``.
        line: The line of its first decorator or else of its ``def``, as in ``co_firstlineno``.
        tree: A dump of its syntax tree, and of the ``class`` statements around it without their
            bodies.
        variables: The names that it reads. An attribute has a leading dot, so ``self.limit`` gives
            ``self`` and ``.limit``.
        is_cached: Whether it has a caching decorator. A request can then depend on its result
            without running it.
    """

    name: str
    line: int
    tree: str
    variables: set[str]
    is_cached: bool


class _Module(ast.NodeTransformer):
    """Splits the source of a module into parts that can be compared with another version.

    Attributes:
        functions: All its functions and methods.
        bindings: For each global name or class attribute, the statements that assign or import it.
        rest: A dump of the other code that runs when it is imported, such as the fields of models.
    """

    def __init__(self, source: bytes) -> None:
        self.functions: list[_Function] = []
        self.bindings: dict[str, list[str]] = collections.defaultdict(list)
        self._names: list[str] = []
        self._headers: list[str] = []
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse(source)
        self._used = _variables(tree)
        self.visit(tree)
        self._add_bindings(tree.body, "")
        self.rest = ast.dump(tree)

    def _add_bindings(self, statements: list[ast.stmt], prefix: str) -> None:
        for statement in statements:
            if isinstance(statement, ast.ClassDef):
                self._add_bindings(statement.body, f"{statement.name}.")
            else:
                for name in _variables(statement, ast.Store):
                    self.bindings[prefix + name].append(ast.dump(statement))

    def visit(self, node: ast.AST) -> Any:
        """Moves functions and imports out of the tree, and drops docstrings.

        Returns what remains of the node, or None if nothing does.
        """
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            return None
        if isinstance(node, (ast.Import, ast.ImportFrom)) and not self._names:
            return self._take_import(node)
        if not isinstance(node, (ast.ClassDef, *_FUNCTIONS)):
            return self.generic_visit(node)
        header = copy.copy(node)
        header.body = []
        self._names.append(node.name)
        self._headers.append(ast.dump(header) if isinstance(node, ast.ClassDef) else "")
        self.generic_visit(node)
        if isinstance(node, _FUNCTIONS):
            line = min([node.lineno, *(each.lineno for each in node.decorator_list)])
            tree = "".join([*self._headers, ast.dump(node)])
            decorators = {name.lstrip(".") for d in node.decorator_list for name in _variables(d)}
            name, is_cached = ".".join(self._names), bool(decorators & _CACHES)
            self.functions.append(_Function(name, line, tree, _variables(node), is_cached))
        del self._names[-1], self._headers[-1]
        return None if isinstance(node, _FUNCTIONS) else node

    def _take_import(self, node: ast.Import | ast.ImportFrom) -> ast.AST | None:
        """Adds an import to `bindings`, and returns a node with only the names that are unused.

        An unused name is imported for its side effects, such as connecting signal handlers. It
        therefore stays in the tree, with the other code that runs at import time.
        """
        origin = f"{node.level} {node.module}" if isinstance(node, ast.ImportFrom) else ""
        unused = []
        for alias in node.names:
            name = alias.asname or alias.name.partition(".")[0]
            self.bindings[name].append(f"{origin} {alias.name}")
            if name not in self._used:
                unused.append(alias)
        node.names = unused
        return node if unused else None


def _variables(tree: ast.AST, use: type = ast.Load) -> set[str]:
    nodes = (each for each in ast.walk(tree) if isinstance(each, (ast.Name, ast.Attribute)))
    used = (each for each in nodes if isinstance(each.ctx, use))
    return {each.id if isinstance(each, ast.Name) else f".{each.attr}" for each in used}


class Difference(NamedTuple):
    """How two versions of a module differ.

    Attributes:
        functions: The names of the new and the changed functions, by their first lines.
        has_others: Whether there is a change that may affect a request which runs none of those
            functions. Examples are module-level code, a removed function, which may have overridden
            another, and a changed function whose result is cached.
        constants: The upper-case global names whose definitions have changed. Other modules may
            import them.
        removed: The names of the functions that only the old version has.
    """

    functions: dict[int, str]
    has_others: bool
    constants: set[str]
    removed: set[str]


def compare(before: bytes, after: bytes) -> Difference:
    """Compares two versions of a module."""
    try:
        old, new = _Module(before), _Module(after)
    except (SyntaxError, ValueError, RecursionError):
        return Difference({}, True, set(), set())
    common = old.bindings.keys() & new.bindings.keys()
    rebound = {name for name in common if old.bindings[name] != new.bindings[name]}
    rebound |= {name[name.index(".") :] for name in rebound if "." in name}
    known = {(each.name, each.tree) for each in old.functions}
    changed = [f for f in new.functions if (f.name, f.tree) not in known or f.variables & rebound]
    removed = {each.name for each in old.functions} - {each.name for each in new.functions}
    constants = {name for name in rebound if name.isupper() and name.isidentifier()}
    is_cached = any(each.is_cached for each in changed)
    has_others = bool(removed or rebound or is_cached or old.rest != new.rest)
    return Difference({each.line: each.name for each in changed}, has_others, constants, removed)


class Edits:
    """The changes that a pull request makes to the application's code.

    Attributes:
        lines: The first line numbers of the changed functions in all files. A lookup in this set
            rules out nearly every unchanged function, without resolving the path of its file.
        constants: The upper-case global names whose definitions have changed. Any function of the
            application that uses such a name counts as changed too.
    """

    def __init__(self, files: Iterable[Sequence[Any]] = ()) -> None:
        """Compares each changed file with its version before the pull request.

        Each item of `files` is a pair: the path of the file, and the path of a copy of its old
        content, or None if the file is new.
        """
        self._functions: dict[tuple[str | None, int], str] = {}
        self._removed: list[str] = []
        self._modules: list[Path] = []
        self._has_others = False
        self.constants: set[str] = set()
        for path, original in files:
            if not path.endswith(".py"):
                self._has_others |= not path.endswith(_SCRIPTS)
                continue
            changed, has_others, constants, removed = compare(_read(original), _read(path))
            # The name is sent to `rowlock` as JSON, which has to be valid Unicode.
            file = os.path.relpath(path).encode(errors="backslashreplace").decode()
            self._removed += [f"{name} in {file}" for name in removed]
            self._has_others |= has_others
            self.constants |= constants
            self._modules += [Path(path)] if changed or has_others else []
            for line, name in changed.items():
                self._functions[sources.normalize(path), line] = f"{name} in {file}"
        self.lines = frozenset(line for _, line in self._functions)

    def __bool__(self) -> bool:
        return self._has_others or bool(self._functions)

    def function(self, code: CodeType) -> str | None:
        """Returns a description of the change that affects a function, or None if there is none.

        That is a text such as ``Order.pay in shop/models.py`` if the function itself has changed,
        or the name of a changed constant that it uses.
        """
        file, line = code.co_filename, code.co_firstlineno
        if line in self.lines and (name := self._functions.get((sources.normalize(file), line))):
            return name
        # The body of a module is ignored. `is_application` looks at a module's global variables and
        # caches its result, so it must not be called while the module is still being imported.
        is_function = code.co_flags & inspect.CO_OPTIMIZED
        if self.constants and is_function and (named := self.constants.intersection(code.co_names)):
            return min(named) if sources.is_application(file) else None
        return None

    def message(self) -> dict[str, object]:
        functions = sorted([*self._functions.values(), *self._removed])
        return {"functions": functions, "has_others": self._has_others}

    def problems(self) -> Iterator[str]:
        """Yields an error message if the tests import an installed copy of a changed module."""
        for path in self._modules:
            top = path.parent
            while (top / "__init__.py").exists():
                top = top.parent
            name = ".".join(path.relative_to(top).with_suffix("").parts).removesuffix(".__init__")
            file = getattr(sys.modules.get(name), "__dict__", {}).get("__file__")
            is_elsewhere = type(file) is str and Path(file).resolve() != path.resolve()
            if is_elsewhere and _read(file) == _read(path):
                yield (
                    f"the tests import an installed copy of `{name}`, so --rowlock-since cannot "
                    "compare it with the base. Install the project with `pip install --editable`."
                )
                return


def _read(path: str | Path | None) -> bytes:
    return Path(path).read_bytes() if path and Path(path).is_file() else b""
