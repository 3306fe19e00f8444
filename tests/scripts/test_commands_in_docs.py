"""Every command on the pages exists, with its target, parameters, operation or options.

`test_commands_are_run.py` lists the commands that no test types.
"""

from __future__ import annotations

import re
import shlex
from argparse import ArgumentParser
from collections.abc import Iterator

import botocore.session
from botocore import xform_name

from etcd_resize_cli import files
from etcd_resize_cli.__main__ import parser
from playground.__main__ import _parser
from playground.host.tools import ROOT
from tests.support import pages

PAGES = [ROOT / page for page in pages.PAGES]
BLOCK = re.compile(r"^ *```\w*\n(.*?)^ *```", re.DOTALL | re.MULTILINE)
INLINE = re.compile(r"`((?:make|sam|aws|etcd-resize) [^`]*)`")
SAM = {"build", "deploy", "delete", "logs", "remote invoke"}
HIGH_LEVEL = {
    ("cloudformation", "deploy"),
    ("s3", "cp"),
    ("s3", "ls"),
    ("ec2", "wait"),
    ("ec2", "authorize-security-group-ingress"),
}
"""Commands of the AWS CLI that are not operations of a service, or have options of their own."""


def lines() -> Iterator[tuple[str, str]]:
    """(page, command), from blocks and from running text."""
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        where = str(page.relative_to(ROOT))
        for block in BLOCK.findall(text):
            for line in block.replace("\\\n", " ").splitlines():
                yield where, line.split(" # ")[0].strip()
        for command in INLINE.findall(BLOCK.sub("", text)):
            yield where, " ".join(command.split())


def commands(*words: str) -> list[tuple[str, str]]:
    """(page, command) for the commands that begin with these words, also in a substitution or after a pipe."""
    start = re.compile(rf"(?:^|[(|;{{&]\s*)({re.escape(' '.join(words))}(?:\s.*)?)$")
    return [(page, match[1]) for page, line in lines() if (match := start.search(line))]


TARGETS = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE))
VARIABLES = {"PORT", "PYTHON", "ETCD_VERSION", "MACHINES", "DEMO", "FILE", "DIALECT", "EtcdVersion"}


def test_every_make_has_a_target() -> None:
    typed = commands("make")
    assert len(typed) > 20
    for page, command in typed:
        for word in command.split()[1:]:
            name, is_variable, _ = word.partition("=")
            defined = VARIABLES if is_variable else TARGETS
            assert name in defined, f"{page}: {command}"


def test_every_parameter_that_a_deploy_names_is_the_templates() -> None:
    deploys = [
        (page, command) for page, command in commands("sam", "deploy") if "--parameter-overrides" in command
    ]
    assert len(deploys) > 8
    for page, command in deploys:
        named = re.findall(r"\b([A-Z][A-Za-z0-9]+)=", command.partition("--parameter-overrides")[2])
        assert named, f"{page}: {command}"
        assert set(named) <= _parameters(page), f"{page}: {command}"


def _parameters(page: str) -> set[str]:
    """The parameters of template.yaml. For a page in `examples`, those of all templates in that folder."""
    folder = (ROOT / page).parent
    beside = sorted(folder.glob("*.yaml")) if folder.name == "examples" else [ROOT / "template.yaml"]
    texts = [template.read_text(encoding="utf-8").partition("\nParameters:\n")[2] for template in beside]
    parts = [re.split(r"^\S", text, maxsplit=1, flags=re.MULTILINE)[0] for text in texts]
    names = set(re.findall(r"^  ([A-Za-z0-9]+):$", "".join(parts), re.MULTILINE))
    assert "ClusterSize" in names
    return names


def test_every_command_of_sam_is_one_of_its_own() -> None:
    for page, command in commands("sam"):
        words = [word for word in command.split()[1:3] if not word.startswith("-")]
        assert {" ".join(words), words[0] if words else ""} & SAM, f"{page}: {command}"


def test_every_command_of_aws_is_an_operation_with_such_parameters() -> None:
    session = botocore.session.get_session()
    typed = commands("aws")
    assert len(typed) > 5
    for page, command in typed:
        service, operation = command.split()[1:3]
        if (service, operation) in HIGH_LEVEL:
            continue
        model = session.get_service_model(service.replace("s3api", "s3"))
        operations = {xform_name(name, "-"): model.operation_model(name) for name in model.operation_names}
        assert operation in operations, f"{page}: {command}"
        shape = operations[operation].input_shape
        parameters = {xform_name(name, "-") for name in (shape.members if shape else {})} | {
            "query",
            "output",
            "region",
        }
        options = {
            word[2:].removeprefix("no-") for word in command.split() if re.fullmatch(r"--[a-z0-9-]+", word)
        }
        assert options <= parameters, f"{page}: {command}"


def test_every_command_of_etcd_resize_is_taken_and_has_parameters_of_the_template() -> None:
    typed = [(page, re.sub(r'\)(?:"?$| .*)', "", command)) for page, command in commands("etcd-resize")]
    assert len(typed) > 30
    parameters = _parameters("README.md")
    for page, command in typed:
        words = shlex.split(command.partition(" > ")[0])[1:]
        only_named = words[1:] == []  # as in "run etcd-resize restart"
        assert is_accepted(parser(), [*words, "--help"] if only_named else words), f"{page}: {command}"
        named = {word.partition("=")[0] for word in words if re.match(r"[A-Z]\w+=", word)}
        of_role = set(files.template("role.yaml")["Parameters"]) if words[0] == "role" else set()
        assert named <= parameters | of_role, f"{page}: {command}"


def test_every_wheel_is_named_with_its_folder() -> None:
    """Without one, pipx 1.1 of Debian 12 asks the package index for a project of that name."""
    sources = [*PAGES, *(ROOT / "scripts" / name for name in ("release.py", "upload.sh"))]
    text = "\n".join(source.read_text(encoding="utf-8") for source in sources)
    wheels = re.findall(r"(?:pip|pipx) install (\S*etcd_resize-\S*\.whl)", text)
    assert len(wheels) > 2
    assert [wheel for wheel in wheels if "/" not in wheel] == []


def test_every_alarm_tells_a_command_that_is_taken() -> None:
    """The alarm's message is the first thing that an operator reads at night."""
    watch = (ROOT / "watch.yaml").read_text(encoding="utf-8")
    advised = re.findall(r"AlarmDescription: !Sub >-\n.*\n +Run etcd-resize (.+)$", watch, re.MULTILINE)
    assert len(advised) == watch.count("Type: AWS::CloudWatch::Alarm")
    assert [words for words in advised if not is_accepted(parser(), words.split())] == []


def test_every_command_of_the_playground_is_taken() -> None:
    typed = commands(".venv/bin/python", "-m", "playground")
    assert len(typed) > 1
    for page, command in typed:
        assert is_accepted(_parser(), shlex.split(command)[3:]), f"{page}: {command}"
    assert not is_accepted(_parser(), ["helath"])


def is_accepted(line: ArgumentParser, words: list[str]) -> bool:
    """Whether the parser accepts these words."""
    try:
        line.parse_args(words)
    except SystemExit as end:
        return end.code == 0
    return True
