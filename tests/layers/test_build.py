"""Test how the build of the Lambda layers finds uv, and reports failures."""

from __future__ import annotations

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from layers import build
from playground.host.tools import ROOT

pytestmark = pytest.mark.system_python


@pytest.fixture
def bootstrap_script(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """Create an empty checkout on a computer without uv, and return the path for its bootstrap script."""
    programs, script = tmp_path / "bin", tmp_path / "scripts/tools/bootstrap.sh"
    programs.mkdir()
    for name in ("sh", "cp"):
        (programs / name).symlink_to(shutil.which(name) or name)
    script.parent.mkdir(parents=True)
    monkeypatch.delenv("UV", raising=False)
    monkeypatch.setenv("PATH", str(programs))
    monkeypatch.setattr(build, "CHECKOUT_DIR", tmp_path)
    monkeypatch.chdir(tmp_path)
    return script


def test_parallel_builds_install_a_missing_uv_once(bootstrap_script: Path, tmp_path: Path) -> None:
    bootstrap_script.write_text("echo run >>runs; cp bin/sh .tools/uv/bin/uv\n", encoding="utf-8")
    with ThreadPoolExecutor(len(build.LAYERS)) as pool:
        programs = set(pool.map(lambda _: build.find_or_install_uv(), build.LAYERS))
    assert programs == {str(tmp_path / ".tools/uv/bin/uv")}
    assert (tmp_path / "runs").read_text(encoding="utf-8") == "run\n"


def test_failed_installation_of_uv_is_reported_with_its_reason(
    bootstrap_script: Path, tmp_path: Path
) -> None:
    bootstrap_script.write_text("echo 'found no pip' >&2; exit 1\n", encoding="utf-8")
    with pytest.raises(build.BuildError, match=r"(?s)^found no pip\n.*install uv yourself"):
        build.build_resource("PackagesArm64", tmp_path / "built")


def test_network_failure_includes_uv_output_and_proxy_settings(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    uv = tmp_path / "uv"
    uv.write_text("#!/bin/sh\necho 'error: dns error' >&2\nexit 2\n", encoding="utf-8")
    uv.chmod(0o700)
    monkeypatch.setenv("UV", str(uv))
    with pytest.raises(build.BuildError, match=r"(?s)^error: dns error\n.*HTTPS_PROXY.*UV_DEFAULT_INDEX"):
        build.build_resource("PackagesArm64", tmp_path / "built")


@pytest.mark.parametrize(
    ("has_certificates", "chosen", "expected"), [(True, None, "1"), (True, "0", "0"), (False, None, "unset")]
)
def test_uv_trusts_the_system_certificates_unless_the_user_objects(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    *,
    has_certificates: bool,
    chosen: str | None,
    expected: str,
) -> None:
    uv, certificates = tmp_path / "uv", tmp_path / "certificates.crt"
    uv.write_text('#!/bin/sh\necho "${UV_SYSTEM_CERTS-unset}" >"$0.setting"\n', encoding="utf-8")
    uv.chmod(0o700)
    monkeypatch.setenv("UV", str(uv))
    monkeypatch.setattr(build, "SYSTEM_CERTIFICATES_FILE", certificates)
    if has_certificates:
        certificates.touch()
    monkeypatch.delenv("UV_SYSTEM_CERTS", raising=False)
    if chosen:
        monkeypatch.setenv("UV_SYSTEM_CERTS", chosen)
    build.build_resource("PackagesArm64", tmp_path / "built")
    assert (tmp_path / "uv.setting").read_text(encoding="utf-8").strip() == expected


def test_build_works_with_spaces_in_checkout_path(tmp_path: Path) -> None:
    folder = tmp_path / "a clone/layers"
    folder.mkdir(parents=True)
    shutil.copy(ROOT / "layers/Makefile", folder)
    (folder / "build.py").write_text("import sys\nprint(sys.argv[1:])\n", encoding="utf-8")
    process = subprocess.run(
        ["make", "--makefile", str(folder / "Makefile"), "build-PackagesArm64"],
        cwd=tmp_path,
        env=os.environ | {"ARTIFACTS_DIR": "/to here"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (process.stdout, process.stderr) == ("['PackagesArm64', '/to here']\n", "")
