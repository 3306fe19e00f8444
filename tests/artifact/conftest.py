"""Build the functions and their layers once for all artifact tests."""

from __future__ import annotations

import sys

import pytest

from tests.support.checkout.sam_build import BARE_PATH, BuildOutput, run_sam_build


@pytest.fixture(scope="session")
def shipped(tmp_path_factory: pytest.TempPathFactory) -> BuildOutput:
    """Run `sam build` as on a user's computer that does not have Lambda's version of Python.

    Playground shells from before release 0.4 set LAYER_PYTHON. The build must ignore that variable, or AWS cannot
    run the result.
    """
    return run_sam_build(
        tmp_path_factory.mktemp("shipped"), {"PATH": BARE_PATH, "LAYER_PYTHON": sys.executable}
    )
