"""Check that the tests are laid out as tests/README.md says, and that they do not depend on each other."""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterator

import pytest

from playground.host.tools import ROOT
from tests.support.checkout import doc_pages

IMPORT_STATEMENT_PATTERN = re.compile(
    r"^ *(from [\w.]+ import (?:\([^)]*\)|.+)|import [\w.]+.*)$", re.MULTILINE
)
TESTS = ROOT / "tests"
PAGE_READER_PATTERN = re.compile("|".join(name for name in vars(doc_pages) if name.startswith("read_")))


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
        "from tests.stack.resize.test_resize import grow",
        "from tests.stack.resize import (\n    conftest,\n    test_resize as resize,\n)",
        "def run():\n    import tests.stack.resize.test_resize",
    ],
)
def test_each_form_of_import_is_recognized(source: str) -> None:
    assert list_imported_test_modules(source)


def test_no_module_imports_from_a_test_module() -> None:
    paths = [path for folder in ("bench", "playground", "tests") for path in (ROOT / folder).rglob("*.py")]
    imports = {str(path): list_imported_test_modules(path.read_text(encoding="utf-8")) for path in paths}
    assert {path: names for path, names in imports.items() if names} == {}


def iter_calls_at_import(node: ast.AST) -> Iterator[ast.Call]:
    """Yield the calls outside of the bodies of functions, including those in decorators and default arguments."""
    if isinstance(node, ast.Call):
        yield node
    deferred = node.body if isinstance(node, ast.FunctionDef) else []
    for child in ast.iter_child_nodes(node):
        if child not in deferred:
            yield from iter_calls_at_import(child)


def reads_manual_at_import(source: str) -> bool:
    """Return whether importing this module calls a function of ``doc_pages``."""
    return bool(PAGE_READER_PATTERN.search(source)) and any(
        PAGE_READER_PATTERN.search(ast.unparse(call.func)) for call in iter_calls_at_import(ast.parse(source))
    )


@pytest.mark.parametrize(
    ("source", "is_at_import"),
    [
        ("(COMMANDS,) = read_command_blocks(page)[heading]", True),
        ("@parametrize('line', doc_pages.read_commands_inline(page, 'sam'))\ndef test(line): pass", True),
        ("class Client:\n    def run(self, text=read_patroni_samples().by_name): pass", True),
        ("def test():\n    (commands,) = read_command_blocks(page)[heading]", False),
    ],
)
def test_each_form_of_lookup_at_import_is_recognized(source: str, *, is_at_import: bool) -> None:
    assert reads_manual_at_import(source) == is_at_import


def test_no_module_reads_commands_from_the_manual_at_import() -> None:
    """A renamed heading would abort the collection, instead of failing only the tests that read it."""
    paths = TESTS.rglob("*.py")
    assert [path for path in paths if reads_manual_at_import(path.read_text(encoding="utf-8"))] == []


def test_different_fakes_have_different_names() -> None:
    sources = (path.read_text(encoding="utf-8") for path in TESTS.rglob("*.py"))
    names = Counter(
        name for source in sources for name in re.findall(r"(?m)^class (Fake\w+|\w+Stack)\b", source)
    )
    assert "FakeStack" in names
    assert [name for name, count in names.items() if count > 1] == []


def test_each_stack_test_and_scenario_is_in_a_subject_that_the_readme_lists() -> None:
    linked = re.findall(r"\]\(((?:scenarios|stack)/\w+)\)", (TESTS / "README.md").read_text(encoding="utf-8"))
    paths = [*TESTS.glob("scenarios/**/test_*.py"), *TESTS.glob("stack/**/test_*.py")]
    assert {str(path.parent.relative_to(TESTS)) for path in paths} == set(linked)


def test_each_example_of_the_readme_is_a_copy_of_the_test_that_it_links_to() -> None:
    page = (TESTS / "README.md").read_text(encoding="utf-8")
    examples = re.findall(r"\]\(([^)]+)\):\n\n```python\n(.*?)```", page, re.DOTALL)
    assert len(examples) == page.count("```python") > 0
    assert [path for path, code in examples if code not in (TESTS / path).read_text(encoding="utf-8")] == []
