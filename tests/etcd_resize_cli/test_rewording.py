"""The advice of ``status`` depends on no sentence of the functions."""

from __future__ import annotations

import ast
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from etcd_resize_cli.diagnosis.findings import Situation, findings, next_command
from etcd_resize_cli.diagnosis.summary import is_fine, refusal, while_changing
from playground.host.tools import ROOT
from tests.support.troubles import TROUBLES, reported

SENTENCE = re.compile(r"[a-z]{2}[,:;]? [a-z]{2}")
COMMAND = re.compile(r"(?:etcd-resize|etcdctl|aws) [^,:]*$| add etcd-resize | grant-role ")
NOT_FOR_PEOPLE = ("instance", "specs.py", "client.py", "pki.py")
"""These have programs, documents, and the texts of etcd."""
PARAMETERS = {"InstanceType": "t4g.small", "QuotaBackendBytes": str(4 * 1024**3)}


def reword(file: Path) -> None:
    """Give each word of each sentence an ending that no other file uses."""
    tree = ast.parse(file.read_text(encoding="utf-8"))
    ending = f"_{file.parent.name}_{file.stem}"
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(text := node.value, str):  # noqa: SIM102
            if SENTENCE.search(text) and not COMMAND.match(text):
                node.value = re.sub(r"(?<!\S)[a-z]+(?=[,:;]?(?: |$))", rf"\g<0>{ending}", text)
    file.write_text(ast.unparse(tree), encoding="utf-8")


@pytest.fixture(scope="module")
def reworded(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The health report of each trouble, from a copy of the functions that has other sentences."""
    folder = tmp_path_factory.mktemp("reworded")
    shutil.copytree(ROOT / "functions", folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.pyc"))
    for file in folder.rglob("*.py"):
        if not {*file.relative_to(folder).parts} & {*NOT_FOR_PEOPLE}:
            reword(file)
    environment = {**os.environ, "PYTHONPATH": str(folder)}
    program = [sys.executable, "-m", "tests.support.troubles"]
    return dict(json.loads(subprocess.check_output(program, cwd=ROOT, env=environment).splitlines()[-1]))


def decisions(report: dict[str, Any]) -> object:
    """All that the command concludes from a report."""
    advice = [(problem.kind, problem.command) for problem in findings(Situation(report))]
    return advice, bool(refusal(report)), is_fine(while_changing(report))


@pytest.mark.parametrize("trouble", TROUBLES)
def test_other_sentences_get_the_same_advice(trouble: str, reworded: dict[str, Any]) -> None:
    usual, other = reported(trouble), reworded[trouble]
    assert next_command(findings(Situation(usual, parameters=PARAMETERS))) == TROUBLES[trouble][1]
    assert decisions(other) == decisions(usual)
    if trouble in {"emptied", "removed", "no snapshot", "failed update"}:  # the copy is what has run
        assert not {*usual["problems"], *usual["warnings"]} & {*other["problems"], *other["warnings"]}


ONLY_PRINTED = {
    "client",
    "uninformed",
    "bad snapshot",
    "old member",
    "memory",
    "users",
    "no root",
    "password",
    "no role",
    "failed update",
}
"""For these troubles, functions of release 0.5 or older get no command."""


@pytest.mark.parametrize("trouble", TROUBLES)
def test_sentences_of_release_0_5_are_understood_or_printed(trouble: str) -> None:
    """Its functions write the same sentences, as the next test shows."""
    report = reported(trouble)
    earlier = {name: value for name, value in report.items() if name != "findings"}
    known = findings(Situation(earlier))
    assert bool(refusal(earlier)) == bool(refusal(report))
    assert is_fine(while_changing(earlier)) == is_fine(while_changing(report))
    if trouble in ONLY_PRINTED:
        assert {*report["problems"], *report["warnings"]} <= {*map(str, known)}
    else:
        assert next_command(known) == TROUBLES[trouble][1]


OF_0_5 = """
import json, sys
from etcd_resize_cli import findings, report
assert hasattr(findings, "COVERED") and hasattr(report, "REFUSAL"), findings.__file__
situations = [findings.Situation(health, parameters=parameters) for health, parameters in json.load(sys.stdin)]
json.dump([(findings.next_command(findings.findings(it)), report.refusal(it.report)) for it in situations], sys.stdout)
"""


def test_the_command_of_release_0_5_understands_these_functions(tmp_path: Path) -> None:
    """It reads the sentences of the report. If you reword one that it needs, it loses that advice."""
    subprocess.run(["tar", "-xf", ROOT / "tests/releases/0.5.0.tar.gz", "-C", tmp_path], check=True)
    reports = {trouble: reported(trouble) for trouble in TROUBLES}
    parameters = {**PARAMETERS, "HealAfterMinutes": "10", "EtcdUser": "resizer"}
    printed = subprocess.check_output(
        [sys.executable, "-c", OF_0_5],
        input=json.dumps([(report, parameters) for report in reports.values()]).encode(),
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": "functions"},
    )
    otherwise = {
        "users": TROUBLES["no root"][1],
        **dict.fromkeys(("password", "client", "uninformed"), ""),
        "failed update": "etcd-resize replace etcd-2",
    }
    for (trouble, report), (command, refused) in zip(reports.items(), json.loads(printed), strict=True):
        assert (command, refused) == (otherwise.get(trouble, TROUBLES[trouble][1]), refusal(report)), trouble
