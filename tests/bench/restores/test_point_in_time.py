"""Run the benchmark of ``restore --before`` with little data."""

from __future__ import annotations

import pytest

from bench.restores import point_in_time


@pytest.mark.long
@pytest.mark.usefixtures("etcd")
def test_each_way_restores_all_keys(addresses: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    network = addresses[0].rpartition(".")[0]
    assert point_in_time.main(["--other-keys=500", "--rounds=1", f"--network={network}"]) == 0
    assert "| with `--before` |" in capsys.readouterr().out
