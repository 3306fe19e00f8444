"""The name of a module says which one is meant, in a traceback and in an editor's tab."""

from __future__ import annotations

from collections import Counter

from playground.host.tools import ROOT


def test_no_two_modules_of_the_product_have_the_same_name() -> None:
    files = [*(ROOT / "functions/etcd_resize").rglob("*.py"), *(ROOT / "etcd_resize_cli").rglob("*.py")]
    names = Counter(file.parent.name if file.stem == "__init__" else file.stem for file in files)
    assert "provider" in names
    assert [name for name, count in names.items() if count > 1] == []
