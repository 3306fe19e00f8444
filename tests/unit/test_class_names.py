"""Keep the names of the product's classes unique, so that a search or a traceback leads to one class."""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_no_two_public_classes_of_the_product_share_a_name() -> None:
    modules_by_class = defaultdict[str, list[str]](list)
    for folder in ("functions/etcd_resize", "etcd_resize_cli"):
        for path in (ROOT / folder).rglob("*.py"):
            for name in re.findall(r"^class ([A-Z]\w*)", path.read_text(encoding="utf-8"), re.MULTILINE):
                modules_by_class[name].append(str(path.relative_to(ROOT)))
    assert "ManagedStack" in modules_by_class
    assert {name: modules for name, modules in modules_by_class.items() if len(modules) > 1} == {}
