"""Run `sam build` once for all playgrounds of a test run, even if they belong to different workers."""

from __future__ import annotations

import fcntl
import os
import shutil

import pytest

from playground.client.local import Playground


def install_shared_build(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Give a playground the output of `sam build`. Only the first playground of the test run builds it.

    The playground's directory must come from ``tmp_path_factory``, because the built template refers to the checkout
    by relative paths, which are valid only at the same depth.
    """
    worker_folder = tmp_path_factory.getbasetemp()
    assert playground.directory.parent == worker_folder, f"{playground.directory} is at another depth"
    run_folder = worker_folder.parent if "PYTEST_XDIST_WORKER" in os.environ else worker_folder
    shared, own = run_folder / "shared-build", playground.built_template.parent
    with (run_folder / "shared-build.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not shared.exists():
            playground.build()
            own.rename(shared)
    shutil.copytree(shared, own, copy_function=os.link)
