"""Test that a save turns each notation into a list, and changes nothing else in the file."""

from __future__ import annotations

import multiprocessing
from multiprocessing.synchronize import Barrier
from pathlib import Path

import pytest

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import editing, values, writer
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, TAGS_KEY, Environment, read_environments
from tests.support.checkout.sam_settings import read_with_sam

FILE = Path("samconfig.toml")
HEADER = 'version = 0.1\n[default.deploy.parameters]\nstack_name = "etcd"\n'
TABLE = "[default.deploy.parameters.parameter_overrides]"
SAVED_LIST = 'parameter_overrides = [\n    "A=2",\n    "B=1",\n    "C=3",\n]'

LAYOUTS = {
    # A list keeps its layout and its comments.
    "parameter_overrides = [  # a\n  \"A=1\",  # b\n  # c\n  'B=1',  # d\n]  # e\n": (
        'parameter_overrides = [  # a\n  "A=2",  # b\n  # c\n  \'B=1\',  # d\n  "C=3",\n]  # e\n'
    ),
    'parameter_overrides = [\n  "B=1",\n  "A=1"  # a\n]\n': (
        'parameter_overrides = [\n  "B=1",\n  "A=2",  # a\n  "C=3"\n]\n'
    ),
    'parameter_overrides = [\n\t"A=1"\n\t# "Tls=off"\n]\n': (
        'parameter_overrides = [\n    "A=2",\n    # "Tls=off"\n    "C=3",\n]\n'
    ),
    'parameter_overrides = ["A=1",  # a\n]\n': 'parameter_overrides = ["A=2",  # a\n    "C=3",\n]\n',
    "parameter_overrides = [\n  # a\n]\n": 'parameter_overrides = [\n  # a\n  "A=2",\n  "C=3"\n]\n',
    'parameter_overrides = [\n  "A=1 B=1",  # a\n  "D=1 E=1",  # b\n]\n': (
        'parameter_overrides = [\n  "A=2",  # a\n  "B=1",\n  "D=1 E=1",  # b\n  "C=3",\n]\n'
    ),
    'parameter_overrides = ["A=1", "A=0"]': 'parameter_overrides = ["A=2", "A=2", "C=3"]',
    "parameter_overrides = [{A = 1, B = 1}]\n": 'parameter_overrides = ["A=2", "B=1", "C=3"]\n',
    'parameter_overrides = ["A=1", "file://included.yaml"]\n': (
        'parameter_overrides = ["A=2", "file://included.yaml", "A=2", "C=3"]\n'
    ),
    # A string becomes a list.
    'parameter_overrides = ""\n': 'parameter_overrides = ["A=2", "C=3"]\n',
    "# a\nparameter_overrides = 'A=1 B=1'  # b\n# c\n": f"# a\n{SAVED_LIST}  # b\n# c\n",
    'parameter_overrides = """\n  A="1"\n  B="1"\n"""\n': f"{SAVED_LIST}\n",
    'parameter_overrides = """\n  A=1 \\\n  B=1 \\\n"""\n': f"{SAVED_LIST}\n",
    'parameter_overrides = "ParameterKey=A,ParameterValue=1 ParameterKey=B,ParameterValue=1"\n': f"{SAVED_LIST}\n",
    'parameter_overrides = "B=\\"x A=1\\" A=1"\n': (
        'parameter_overrides = [\n    "B=\\"x A=1\\"",\n    "A=2",\n    "C=3",\n]\n'
    ),
    'parameter_overrides = "file://included.yaml"\n': (
        'parameter_overrides = [\n    "file://included.yaml",\n    "A=2",\n    "C=3",\n]\n'
    ),
    '[x]\n[default.global.parameters]\nparameter_overrides = "A=1"\n': (
        '[x]\n[default.global.parameters]\nparameter_overrides = ["A=2", "C=3"]\n'
    ),
    # A table becomes a list.
    "parameter_overrides = {A = 1, B = 1}  # a\n": f"{SAVED_LIST}  # a\n",
    "parameter_overrides.A = 1\nparameter_overrides.B = 1\n# a\n[x]\n": f"{SAVED_LIST}\n# a\n[x]\n",
    f"# a\n{TABLE}\nA = 1\nB = 1\n\n# b\n[x]\n": f"{SAVED_LIST}\n# a\n\n# b\n[x]\n",
    f'{TABLE}\n"$include" = "file://included.yaml"\nA = 1\nB = [3.6, true]\n': (
        'parameter_overrides = [\n    "file://included.yaml",\n    "A=2",\n    "B=3.6,True",\n    "C=3",\n]\n'
    ),
    # A missing setting is added.
    "\n# a\n[x]\n": 'parameter_overrides = ["A=2", "C=3"]\n\n# a\n[x]\n',
}
"""The end of a file, before and after A=2 and C=3 have been saved."""


@pytest.fixture(autouse=True)
def _enter_folder_with_included_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("included.yaml").write_text("A: 0\n", encoding="utf-8")


def write_environment(settings: str, file: Path = FILE) -> Environment:
    file.write_bytes((HEADER + settings).encode())
    return read_environments(file)["default"]


def save(environment: Environment, parameters: dict[str, str], tags: dict[str, str] | None = None) -> None:
    with writer.lock_environment(environment) as current:
        edits = []

        setting = current.get_setting(OVERRIDES_KEY)
        for name, value in parameters.items():
            setting = editing.set_parameter(setting, name, value, may_add=True)
            edits.append((OVERRIDES_KEY, setting))

        setting = current.get_setting(TAGS_KEY)
        for name, value in (tags or {}).items():
            setting = editing.set_tag(setting, name, value)
            edits.append((TAGS_KEY, setting))

        writer.save_edits(current, edits)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(("before", "after"), LAYOUTS.items())
def test_setting_becomes_a_list_and_the_rest_is_kept(before: str, after: str, line_end: str) -> None:
    FILE.write_text(HEADER + before, encoding="utf-8", newline=line_end)
    save(read_environments(FILE)["default"], {"A": "2", "C": "3"})
    assert FILE.read_bytes().decode() == (HEADER + after).replace("\n", line_end)


def test_mixed_line_ends_are_kept() -> None:
    settings = '# a\r\nparameter_overrides = ["A=1"]\r\n# b\n# c'
    save(write_environment(settings), {"A": "2"})
    assert FILE.read_bytes().decode() == HEADER + settings.replace("A=1", "A=2")


def test_string_of_tags_becomes_a_list() -> None:
    save(write_environment('tags = "a=1 b=\\"x y\\""  # c\n'), {}, {"a": "2"})
    assert FILE.read_text(encoding="utf-8") == f'{HEADER}tags = [\n    "a=2",\n    "b=x y",\n]  # c\n'


def test_parameter_that_may_not_be_added_does_not_override_an_included_file() -> None:
    with pytest.raises(ValueError, match="would not read"):
        editing.set_parameter(["A=1", "file://included.yaml"], "A", "2", may_add=False)


def test_environment_that_was_removed_meanwhile_is_not_added_again() -> None:
    environment = write_environment("")
    FILE.write_text("version = 0.1\n", encoding="utf-8")

    with pytest.raises(CommandError, match="no longer has the environment default"):
        save(environment, {"A": "1"})


def test_list_that_was_added_meanwhile_is_not_replaced() -> None:
    write_environment('parameter_overrides = ["A=1"]\n')

    with pytest.raises(CommandError, match="has gained parameter_overrides"):
        writer.save_settings(FILE, "default", {OVERRIDES_KEY: ["B=1"]})

    assert read_environments(FILE)["default"].parse_overrides() == {"A": "1"}


def save_repeatedly(environment: Environment, names: list[str], barrier: Barrier) -> None:
    barrier.wait()
    for name in names:
        save(environment, {name: "1"})


def test_saves_of_concurrent_processes_lose_no_change() -> None:
    write_environment("")
    Path("other").mkdir()
    link = Path("other/link.toml")
    link.symlink_to(FILE.absolute())
    names = {file: [f"{file.stem}{number}" for number in range(20)] for file in (FILE, link)}

    context = multiprocessing.get_context("spawn")
    barrier = context.Barrier(len(names), timeout=60)
    processes = [
        context.Process(
            target=save_repeatedly, args=(read_environments(file)["default"], names[file], barrier)
        )
        for file in names
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join()

    assert [process.exitcode for process in processes] == [0, 0]
    assert set(read_environments(FILE)["default"].parse_overrides()) == {*names[FILE], *names[link]}


@pytest.mark.integration
@pytest.mark.ci
def test_sam_reads_the_saved_values_back(tmp_path: Path) -> None:
    texts = [
        "",
        "a b",
        "a=1 b=2",
        "a,b",
        'say "a b"',
        "it's",
        "rate(1 hour)",
        "3.7.5#sha256=ab",
        "Köln",
        "012",
    ]
    tag_settings = ["", 'tags = "a=1"\n', 'tags = "a=1 b=\\"x y\\""\n', 'tags = ["b=x y", "a=1"]\n']
    tag_texts = ["", "a b", "a=b", "a@b/c:d"]
    cases = [(layout, {"A": text, "C": text}, {}) for layout in LAYOUTS for text in texts]
    cases += [(tags, {}, {"a": text, "cost center": text}) for tags in tag_settings for text in tag_texts]

    expected = []
    for number, (settings, parameters, tags) in enumerate(cases):
        environment = write_environment(settings, Path(f"{number}.toml"))
        save(environment, parameters, tags)
        old_tags = environment.parse_setting("tags", values.parse_tags)
        expected.append((environment.parse_overrides() | parameters, old_tags | tags))

    results = read_with_sam(tmp_path, [["--config-file", f"{number}.toml"] for number in range(len(cases))])
    assert [(result["parameter_overrides"] or {}, result["tags"] or {}) for result in results] == expected
