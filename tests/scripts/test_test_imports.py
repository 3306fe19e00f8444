"""Check that the tests share their helpers through ``tests/support``, and never through another test module."""

from __future__ import annotations

import ast
import re

import pytest

from playground.host.tools import ROOT

IMPORT_STATEMENT_PATTERN = re.compile(
    r"^ *(from [\w.]+ import (?:\([^)]*\)|.+)|import [\w.]+.*)$", re.MULTILINE
)


def list_imported_test_modules(source: str) -> list[str]:
    """Return each imported name that is a test module, or that comes from one."""
    names = []
    # Parsing only the suspicious statements takes a fraction of the time that the whole files would take.
    for statement in IMPORT_STATEMENT_PATTERN.findall(source):
        if "test_" in statement:
            node = ast.parse(statement).body[0]
            names += [f"{getattr(node, 'module', '')}.{alias.name}".lstrip(".") for alias in node.names]
    return [name for name in names if any(part.startswith("test_") for part in name.split("."))]


@pytest.mark.parametrize(
    "source",
    [
        "from tests.stack.test_resize import grow",
        "from tests.stack import (\n    conftest,\n    test_resize as resize,\n)",
        "def run():\n    import tests.stack.test_resize",
    ],
)
def test_each_form_of_import_is_recognized(source: str) -> None:
    assert list_imported_test_modules(source)


def test_no_module_imports_from_a_test_module() -> None:
    paths = [path for folder in ("bench", "playground", "tests") for path in (ROOT / folder).rglob("*.py")]
    imports = {str(path): list_imported_test_modules(path.read_text(encoding="utf-8")) for path in paths}
    assert {path: names for path, names in imports.items() if names} == {}
