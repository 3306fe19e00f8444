"""Test that the command refuses a huge file instead of loading it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from etcd_resize_cli.__main__ import main


@pytest.mark.parametrize(
    ("words", "size"),
    [
        (["user-data"], 2**31),
        (["status", "--config-file"], 2**31),
        (["restart", "etcd-1", "--user-data"], 16_385),
    ],
)
def test_file_that_is_too_large_is_refused(
    words: list[str], size: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (file := tmp_path / "large.yaml").touch()
    os.truncate(file, size)
    assert main([*words, str(file)]) == 1
    assert f"{file}: it has more than" in capsys.readouterr().err
