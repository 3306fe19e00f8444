"""Compare the table of supported options with the flags of real etcd."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.errors import InvalidRequest
from etcd_resize.etcd import options
from etcd_resize.instance.instance_files import get_etcd_flag_name

pytestmark = pytest.mark.integration

SAMPLE_VALUES = ("AllAlpha=false", "5s", "200", "5", "true", "map", "info", "basic", "TLS1.3")


def test_etcd_knows_every_option_that_is_accepted_for_its_version(each_etcd: Path) -> None:
    version = subprocess.check_output([each_etcd, "--version"], text=True).split()[2]
    flags = []
    for name in options.SUPPORTED_OPTIONS:
        for value in ("*",) if name == "cors" else SAMPLE_VALUES:
            with suppress(ValueError, InvalidRequest):
                parsed = options.parse_etcd_options(f"{name}={value}")
                options.check_version_has_options(parsed, version)
                ((variable, _),) = options.build_option_variables(parsed, version)
                flags.append(f"--{get_etcd_flag_name(variable)}={value}")
                break
    assert len(flags) > 25
    result = subprocess.run([each_etcd, *flags, "--version"], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr[:200]
