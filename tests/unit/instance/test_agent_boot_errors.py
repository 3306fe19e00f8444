"""Test how the agent reports the errors that cloud-init has recorded."""

from __future__ import annotations

import json

import pytest

from etcd_resize.instance.on_instance import read_program
from etcd_resize.model.instance_status import READY
from tests.support.fakes.instance import FakeInstance, fetch_status

pytestmark = pytest.mark.ci  # These tests run the instance's shell programs.


def format_script_error(*scripts: str) -> str:
    text = f"Runparts: {len(scripts)} failures ({','.join(scripts)}) in 9 attempted commands"
    return str(("scripts-user", RuntimeError(text)))


def boot(instance: FakeInstance, *errors: str) -> None:
    """Run what precedes cloud-init in a boot, and then replace its record with one that has these errors."""
    instance.mark_installed()
    script = instance.folder / "save_boot_errors.sh"
    script.write_text(read_program(script.name))
    instance.run("sh", str(script))

    warnings = {"WARNING": [format_script_error("warned")]}
    stages = {
        "init": {"errors": [], "recoverable_errors": warnings},
        "modules-final": {"errors": errors, "recoverable_errors": warnings},
    }
    record = instance.folder / "var/lib/cloud/data/status.json"
    record.parent.mkdir(parents=True, exist_ok=True)
    record.write_text(json.dumps({"v1": stages}, indent=1, sort_keys=True))


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([], ()),
        ([format_script_error("part-001", "runcmd")], ("scripts-user/part-001", "scripts-user/runcmd")),
        ([format_script_error("my (new) agent.sh")], ("scripts-user/my__new__agent.sh",)),
        ([str(("bootcmd", OSError("Command: ['login', 'secret']\nStdout: secret")))], ("bootcmd",)),
        ([str(("puppet", OSError(format_script_error("secret"))))], ("puppet",)),
        (["403 Client Error for url: https://example.invalid/?secret"], ("modules-final",)),
        (["sys.exit(1) called"], ()),
        ([format_script_error(*"abcdefgh")], tuple(f"scripts-user/{name}" for name in "abcde")),
    ],
)
def test_errors_are_reported_only_by_name_and_in_a_state_that_earlier_releases_accept(
    instance: FakeInstance, errors: list[str], expected: tuple[str, ...]
) -> None:
    boot(instance, *errors)

    status = fetch_status()

    assert (status.state, status.boot_errors) == (READY, expected)


def test_missing_record_is_no_error(instance: FakeInstance) -> None:
    instance.mark_installed()

    status = fetch_status()

    assert (status.state, status.boot_errors) == (READY, ())


@pytest.mark.parametrize("first_stage", ["init-local", "init"])
def test_failed_module_is_kept_if_a_reboot_has_interrupted_its_stage(
    instance: FakeInstance, first_stage: str
) -> None:
    boot(instance)
    log = instance.folder / "var/log/cloud-init.log"
    log.parent.mkdir()
    messages = (
        "[WARNING]: Running module of-the-image (<module 'a' from 'a.py'>) failed",
        f"[DEBUG]: Cloud-init v. 25.1.4 running '{first_stage}' at noon",
        "[WARNING]: Running module apt-configure (<module 'b' from 'b.py'>) failed",
        "[WARNING]: Invalid cloud-config provided",
    )
    log.write_text("".join(f"2027-01-08 12:00:00,000 - util.py{message}\n" for message in messages))

    boot(instance)

    assert fetch_status().boot_errors == ("apt-configure",)


def test_errors_that_came_with_the_image_do_not_count(instance: FakeInstance) -> None:
    image_error = format_script_error("part-001")
    boot(instance, image_error)
    # The first boot has not written the settings yet.
    instance.run("mv", "settings", "settings.new")
    instance.run("sh", str(instance.folder / "save_boot_errors.sh"), "image")
    instance.run("mv", "settings.new", "settings")
    assert fetch_status().boot_errors == ()

    boot(instance, image_error, image_error)

    assert fetch_status().boot_errors == ("scripts-user/part-001",)


def test_errors_of_all_boots_up_to_the_join_are_kept(instance: FakeInstance) -> None:
    boot(instance, format_script_error("first", "each"))
    boot(instance, format_script_error("each", "second"))
    expected = ("scripts-user/first", "scripts-user/each", "scripts-user/second")
    assert fetch_status().boot_errors == expected

    (instance.folder / "join").touch()
    boot(instance, format_script_error("third"))
    boot(instance, format_script_error("fourth"))

    assert fetch_status().boot_errors == expected
