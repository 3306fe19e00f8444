"""Test the table in docs/contributing/promises.md, in which each fault tests exactly one promise."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from playground.faults import promises
from playground.faults.names import NameCheck, NameExemption
from playground.faults.promises import (
    PROMISES,
    render_name_exemptions,
    render_results_section,
    select_fault_names_for_promise,
)
from playground.faults.registry import FAULTS
from scripts.release import read_version


def test_every_fault_tests_one_promise_and_every_promise_is_tested() -> None:
    names = [fault.name for fault in FAULTS]
    promised = [name for promise in PROMISES for name in select_fault_names_for_promise(promise, names)]
    assert sorted(promised) == sorted(names)
    assert all(select_fault_names_for_promise(promise, names) for promise in PROMISES)


def test_table_totals_are_the_sums_of_the_rows() -> None:
    row = {"seconds": 2.0, "acked": 1500, "lost": 0, "failed": 1}
    rows = [
        {**row, "name": "S3 refuses the journal", "held": True},
        {**row, "name": "S3 is slow", "held": False},
    ]
    run = {"version": "3.5.16", "seconds": 9.0, "held": 1, "not_held": 1, "skipped": 0, "faults": rows}
    table = "\n".join(
        render_results_section([{**run, "release": "0.9.0", "acked": 3000, "lost": 0, "failed": 2}])
    )
    assert "1/2; writes failed: 2 |" in table
    assert (
        "With release 0.9.0 and etcd 3.5.16, 2 tests ran in 9 seconds: 1 passed, 1 failed, and 0 were skipped."
        in table
    )
    assert (
        "etcd acknowledged 3,000 writes, of which 0 were lost. Another 2 writes returned an error." in table
    )


def test_exemption_from_a_name_check_is_shown_with_its_reason() -> None:
    exemption = NameExemption((NameCheck.CLIENT_WRITES,), "The quorum is lost.")
    faults = [
        replace(FAULTS[0], name="exempt", name_exemption=exemption),
        replace(FAULTS[1], name_exemption=None),
    ]
    assert render_name_exemptions(faults)[-2:] == [
        "|---|---|---|",
        "| `exempt` | a new client can write | The quorum is lost. |",
    ]


def test_command_merges_runs_into_the_page_and_refuses_incomplete_results(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page, first, second = tmp_path / "promises.md", tmp_path / "1.json", tmp_path / "2.json"
    page.write_text(promises.PAGE_PATH.read_text())
    monkeypatch.setattr(promises, "PAGE_PATH", page)
    row = {"seconds": 2.0, "acked": 1, "lost": 0, "failed": 0, "held": True}
    rows = [{**row, "name": fault.name} for fault in FAULTS]
    run = {"release": read_version(), "version": "3.5.99", "seconds": 9.0}
    first.write_text(json.dumps({**run, "faults": [{**rows[0], "held": False}, *rows[1:5]]}))
    second.write_text(json.dumps({**run, "faults": [rows[0], *rows[5:]]}))
    assert promises.main([str(first), str(second)]) == 0
    assert (
        f"etcd 3.5.99, {len(rows)} tests ran in 18 seconds: {len(rows)} passed, 0 failed" in page.read_text()
    )
    assert f"Passed only when repeated: `{rows[0]['name']}`." in page.read_text()
    assert promises.main([str(second)]) == 1
    assert "run make faults" in capsys.readouterr().err
    second.write_text(json.dumps({**run, "release": "0.9.0", "faults": rows}))
    assert promises.main([str(first), str(second)]) == 1
    assert f"not those of release {read_version()}: {second}" in capsys.readouterr().err
    rows[-1]["generated"] = ["denied a call that has no result"]
    second.write_text(json.dumps({**run, "faults": rows}))
    assert promises.main([str(second)]) == 1


def test_partial_run_replaces_only_the_rows_of_the_promises_that_it_covers(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    page, result = tmp_path / "promises.md", tmp_path / "result.json"
    monkeypatch.setattr(promises, "PAGE_PATH", page)
    rows = [{"name": fault.name, "acked": 1, "lost": 0, "failed": 0, "held": True} for fault in FAULTS]
    run = {"release": "0.9.0", "version": "3.5.99", "seconds": 9.0, "faults": rows}
    page.write_text("\n".join(render_results_section(promises.merge_results_by_version([run]))))
    before = set(page.read_text().splitlines())
    s3_rows = [row for row in rows if str(row["name"]).startswith("S3 ")]

    def write_page(**changes: object) -> int:
        result.write_text(json.dumps({**run, "release": read_version(), "faults": s3_rows, **changes}))
        return promises.main(["--partial", str(result)])

    assert (write_page(faults=s3_rows[1:]), write_page(version="3.6.99")) == (1, 1)
    assert set(page.read_text().splitlines()) == before
    assert (write_page(), write_page()) == (0, 0)
    (replaced,) = before - set(page.read_text().splitlines())
    assert "calls to S3" in replaced
    assert replaced.replace("0.9.0", read_version()) in page.read_text()
    assert page.read_text().count(f"With release {read_version()} and etcd 3.5.99, {len(s3_rows)} tests") == 1
