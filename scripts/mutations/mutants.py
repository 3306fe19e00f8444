"""List the mutants of a module, with those of Cosmic Ray's operators that change a decision, and two more."""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.provider import OperatorProvider
from parso.python.tree import Keyword

Span = tuple[tuple[int, int], tuple[int, int]]
"""The line and the column at which a piece of code starts, and those at which it ends."""

_COMPARISON_CHANGES = ("Eq_NotEq", "NotEq_Eq", "Lt_LtE", "LtE_Lt", "Gt_GtE", "GtE_Gt", "Is_IsNot", "IsNot_Is")
_COSMIC_RAY_OPERATORS = (
    *(f"ReplaceComparisonOperator_{change}" for change in _COMPARISON_CHANGES),
    "ReplaceBinaryOperator_Add_Sub",
    "ReplaceBinaryOperator_Sub_Add",
    "ReplaceUnaryOperator_Delete_Not",
    "ReplaceTrueWithFalse",
    "ReplaceFalseWithTrue",
    "ReplaceBreakWithContinue",
    "ReplaceContinueWithBreak",
    "NumberReplacer",
    "ZeroIterationForLoop",
)


class DisableCondition:
    """An operator that makes an operand of ``and`` or ``or`` ineffective, skips an ``if``, or opens a filter."""

    def mutation_positions(self, node: Any) -> Iterator[Span]:
        """Yield the node's span if it is such a condition."""
        if self._choose_constant(node):
            yield node.start_pos, node.end_pos

    def mutate(self, node: Any, _index: int) -> Any:
        """Replace the condition with a constant."""
        return _replace_with_keyword(node, self._choose_constant(node))

    def _choose_constant(self, node: Any) -> str:
        if node.parent is None or node.type == "keyword":
            return ""
        if node.parent.type in {"and_test", "or_test"}:
            return str(node.parent.type == "and_test")
        # parso cannot parse a `case`, so it does not see that the name in `if name := …` is part of a condition.
        if node.get_previous_sibling() in {"if", "elif"} and node.get_next_leaf().value != ":=":
            return str(node.parent.type == "comp_if")
        return ""


class RemoveStatement:
    """An operator that removes a ``raise``, or a call whose result is not used. It leaves the logging alone."""

    def mutation_positions(self, node: Any) -> Iterator[Span]:
        """Yield the node's span if it is such a statement."""
        is_statement = node.type in {"raise_stmt", "atom_expr"} and node.parent.type == "simple_stmt"
        if is_statement and node.get_first_leaf().value != "logger":
            yield node.start_pos, node.end_pos

    def mutate(self, node: Any, _index: int) -> Any:
        """Replace the statement with ``pass``."""
        return _replace_with_keyword(node, "pass")


def _replace_with_keyword(node: Any, keyword: str) -> Any:
    return Keyword(keyword, node.start_pos, node.get_first_leaf().prefix)


@dataclass(frozen=True)
class Mutant:
    """One change of a module. ``occurrence`` counts the places at which the operator applies."""

    module: Path
    original: str
    line: int
    operator: Any
    occurrence: int

    def build_source(self) -> str:
        """Return the source of the module with this change."""
        return str(mutate_code(self.original, self.operator, self.occurrence))

    def format_diff(self) -> str:
        """Return the removed and the added lines."""
        diff = difflib.unified_diff(self.original.splitlines(), self.build_source().splitlines(), n=0)
        return "\n".join(line for line in diff if not line.startswith(("---", "+++", "@@")))


def iter_mutants(module: Path, source: str) -> Iterator[Mutant]:
    """Yield the mutants of a module's functions, except for those that only change the text of an f-string."""
    nodes, provider = [*ast_nodes(get_ast(source))], OperatorProvider()
    operators: list[Any] = [
        DisableCondition(),
        RemoveStatement(),
        *(provider[name]() for name in _COSMIC_RAY_OPERATORS),
    ]
    for operator in operators:
        places = ((node, start[0]) for node in nodes for start, _ in operator.mutation_positions(node))
        for occurrence, (node, line) in enumerate(places):
            if node.search_ancestor("funcdef") and not node.search_ancestor("fstring", "parameters"):
                yield Mutant(module, source, line, operator, occurrence)
