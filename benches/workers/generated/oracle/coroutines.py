"""Turns the functions of a worker into generators, so that the model decides when each runs."""

import ast
from collections.abc import Generator
from types import CodeType

# Code that takes time. It yields the seconds for which it waits, or None to wait until a lock may
# have been released or a thread has ended.
type Steps[T] = Generator[float | None, None, T]

BLOCKING_METHODS = {"execute", "sleep", "wait", "join"}

# The parameters through which a worker calls its own functions.
CALLBACKS = {"task", "target"}


def translate(source: str) -> CodeType:
    tree = ast.parse(source)
    functions = [node for node in tree.body if isinstance(node, ast.FunctionDef)]
    names = {function.name for function in functions} | CALLBACKS
    for function in functions:
        Delegation(names, is_handler=function.name == "handle").visit(function)
        # Without this statement, a function that makes no blocking call would be no generator.
        function.body += ast.parse("yield from ()").body
    return compile(ast.fix_missing_locations(tree), "worker.py", "exec")


class Delegation(ast.NodeTransformer):
    """Puts `yield from` before each call that may take time."""

    def __init__(self, functions: set[str], is_handler: bool) -> None:
        self.functions = functions
        self.is_handler = is_handler

    def visit_Call(self, node: ast.Call) -> ast.expr:
        self.generic_visit(node)
        match node.func:
            case ast.Name(id=name) if name in self.functions:
                return ast.YieldFrom(node)
            case ast.Attribute(attr=name) as method if name in BLOCKING_METHODS:
                # The sleep of the handler stands for its work, during which a fault can strike.
                if self.is_handler and name == "sleep":
                    method.attr = "work"
                return ast.YieldFrom(node)
        return node
