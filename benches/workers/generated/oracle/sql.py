"""Parses the SQL of the generated workers. Timestamps and intervals become floats."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from math import inf
from typing import Any

TOKEN = re.compile(r"interval '[^']*'|'[^']*'|%s(?:::\w+(?:\[\])?)?|now\(\)|[<>]=?|\w+|\S")

# The values of a row, by the names of its columns.
type Values = dict[str, Any]


@dataclass
class Execution:
    """What the expressions of a statement can refer to, apart from a row."""

    now: float
    parameters: list[Any]
    # The result of each subquery.
    sets: list[set[Any]] = field(default_factory=list)
    # The least time after which a comparison of timestamps may have another result.
    margin: float = inf

    def less(self, left: float | None, right: float | None, or_equal: bool) -> bool:
        if left is None or right is None:
            return False
        if type(left) is float:
            self.margin = min(self.margin, abs(left - right))
        return left <= right if or_equal else left < right


type Expression[T] = Callable[[Values, Execution], T]


@dataclass
class Scan:
    """A SELECT, an UPDATE or a DELETE."""

    table: str
    where: Expression[bool]
    # The columns of the result.
    columns: list[str] = field(default_factory=list)
    # Returns the new values of a row, or None to delete it.
    change: Expression[Values | None] | None = None
    limit: int | None = None
    is_descending: bool = False
    locks: bool = False
    skips_locked: bool = False
    subqueries: list[Scan] = field(default_factory=list)


@dataclass
class Insert:
    table: str
    values: Expression[Values]
    on_conflict: Expression[Values] | None


@cache
def parse(sql: str) -> Scan | Insert:
    """Raises ValueError if the statement is not supported."""
    return Parser(sql).statement()


def compile_expression(python: str) -> Expression[Any]:
    return eval(f"lambda row, execution: {python}")


class Parser:
    """The methods for expressions return Python source, because compiled code is much faster."""

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.tokens: list[str] = TOKEN.findall(sql)
        self.parameters = 0
        self.subqueries: list[Scan] = []

    # Tokens

    def next(self) -> str:
        if not self.tokens:
            raise self.unsupported()
        return self.tokens.pop(0)

    def take(self, phrase: str) -> bool:
        words = phrase.split()
        if self.tokens[: len(words)] != words:
            return False
        del self.tokens[: len(words)]
        return True

    def expect(self, phrase: str) -> None:
        if not self.take(phrase):
            raise self.unsupported()

    def unsupported(self) -> ValueError:
        rest = " ".join(self.tokens)
        return ValueError(f"the oracle cannot parse `{self.sql}` at `{rest}`")

    def several(self, parse_item: Callable[[], str], separator: str = ",") -> list[str]:
        items = [parse_item()]
        while self.take(separator):
            items.append(parse_item())
        return items

    # Expressions

    def expression(self) -> str:
        return f"({' or '.join(self.several(self.conjunction, 'OR'))})"

    def conjunction(self) -> str:
        return " and ".join(self.several(self.comparison, "AND"))

    def comparison(self) -> str:
        left = self.sum()
        if self.take("NOT IN"):
            return f"({left} is not None and {left} not in {self.subquery()})"
        if self.take("IN"):
            return f"({left} is not None and {left} in {self.subquery()})"
        if self.take("= ANY"):
            return f"{left} in {self.atom()}"
        if self.take("="):
            return f"{left} == {self.sum()}"
        for operator in ("<", "<=", ">", ">="):
            if self.take(operator):
                right = self.sum()
                operands = f"{left}, {right}" if operator[0] == "<" else f"{right}, {left}"
                return f"execution.less({operands}, {operator.endswith('=')})"
        return left

    def subquery(self) -> str:
        self.expect("(")
        self.subqueries.append(self.select())
        self.expect(")")
        return f"execution.sets[{len(self.subqueries) - 1}]"

    def sum(self) -> str:
        python = self.atom()
        while self.tokens and self.tokens[0] in ("+", "-"):
            python += self.next() + self.atom()
        return python

    def atom(self) -> str:
        token = self.next()
        if token == "(":
            inner = self.expression()
            self.expect(")")
            return inner
        if token == "CASE":
            return self.case()
        if token.startswith("%s"):
            self.parameters += 1
            return f"execution.parameters[{self.parameters - 1}]"
        if interval := re.fullmatch(r"interval '(\S+) seconds'", token):
            return repr(float(interval[1]))
        if token.startswith("'") or token.isdigit():
            return token
        return {"now()": "execution.now", "NULL": "None"}.get(token, f"row[{token!r}]")

    def case(self) -> str:
        self.expect("WHEN")
        condition = self.expression()
        self.expect("THEN")
        result = self.expression()
        self.expect("ELSE")
        alternative = self.expression()
        self.expect("END")
        return f"({result} if {condition} else {alternative})"

    # Clauses and statements

    def assignment(self) -> str:
        column = self.next()
        self.expect("=")
        return f"{column!r}: {self.expression()}"

    def assignments(self) -> Expression[Values]:
        self.expect("SET")
        return compile_expression(f"{{**row, {', '.join(self.several(self.assignment))}}}")

    def where(self) -> Expression[bool]:
        return compile_expression(self.expression() if self.take("WHERE") else "True")

    def select(self) -> Scan:
        self.expect("SELECT")
        columns = self.several(self.next)
        self.expect("FROM")
        query = Scan(self.next(), self.where(), columns)
        # Jobs are stored in the order of their IDs, so they need no sorting.
        query.is_descending = self.take("ORDER BY id") and self.take("DESC")
        query.limit = int(self.next()) if self.take("LIMIT") else None
        query.locks = self.take("FOR UPDATE")
        query.skips_locked = self.take("SKIP LOCKED")
        return query

    def insert(self) -> Insert:
        table = self.next()
        self.expect("(")
        columns = self.several(self.next)
        self.expect(") VALUES (")
        pairs = zip(columns, self.several(self.expression), strict=True)
        self.expect(")")
        entries = ", ".join(f"{column!r}: {value}" for column, value in pairs)
        on_conflict = self.assignments() if self.take("ON CONFLICT ( id ) DO UPDATE") else None
        return Insert(table, compile_expression(f"{{{entries}}}"), on_conflict)

    def scan(self) -> Scan:
        if self.take("UPDATE"):
            table = self.next()
            change = self.assignments()
            scan = Scan(table, self.where(), change=change, locks=True)
        elif self.take("DELETE FROM"):
            scan = Scan(self.next(), self.where(), change=compile_expression("None"), locks=True)
        else:
            scan = self.select()
        if self.take("RETURNING"):
            scan.columns = self.several(self.next)
        scan.subqueries = self.subqueries
        return scan

    def statement(self) -> Scan | Insert:
        statement = self.insert() if self.take("INSERT INTO") else self.scan()
        if self.tokens:
            raise self.unsupported()
        return statement
