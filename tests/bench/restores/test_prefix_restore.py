"""Run the benchmark of ``restore --prefix`` with little data."""

from __future__ import annotations

import pytest

from bench.restores import prefix_restore


@pytest.mark.long
@pytest.mark.usefixtures("etcd")
def test_both_ways_restore_all_keys(addresses: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    network = addresses[0].rpartition(".")[0]
    assert prefix_restore.main(["--keys=1500", "--other-keys=500", "--rounds=2", f"--network={network}"]) == 0
    assert "times as long as the manual way" in capsys.readouterr().out
