"""Check that the lists of special cases for earlier releases name modules that exist."""

from __future__ import annotations

import re
from pathlib import Path
from types import ModuleType

import pytest

from etcd_resize import compatibility as functions_compatibility
from etcd_resize_cli import compatibility as command_compatibility


@pytest.mark.parametrize(
    "index", [functions_compatibility, command_compatibility], ids=lambda index: index.__name__
)
def test_each_listed_module_exists(index: ModuleType) -> None:
    package = Path(index.__file__).parents[1]
    special_cases = index.__doc__.partition("The following special cases")[2]
    paths = [
        package.joinpath(*name.split("."))
        for name in re.findall(r"``([a-z_]+(?:\.[a-z_]+)+)``", special_cases)
    ]
    assert paths
    assert [path for path in paths if not path.is_dir() and not path.with_suffix(".py").exists()] == []
