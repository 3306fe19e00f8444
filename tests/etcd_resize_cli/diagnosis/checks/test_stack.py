"""Test that the command warns of alarms that reach nobody, and of empty values that turn a protection off."""

from __future__ import annotations

import inspect
import json
import re
import shlex

import pytest

from etcd_resize_cli import release_files
from etcd_resize_cli.deployment.messages.risks import describe_empty_values
from etcd_resize_cli.diagnosis import checks, ranking
from etcd_resize_cli.diagnosis.checks.stack import check_snapshot_age_limit
from etcd_resize_cli.diagnosis.output.summary import format_unused_safeguards_notice
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, ACCOUNT_ID, REGION, build_error
from tests.support.fakes.builders.situations import parse_situation

TOPIC = f"arn:aws:sns:{REGION}:{ACCOUNT_ID}:on-call"
SUBSCRIBED = {"SubscriptionsConfirmed": "1"}
UNCONFIRMED = {"SubscriptionsConfirmed": "0", "SubscriptionsPending": "1"}
EMAIL_TOPIC = f"arn:aws:sns:{REGION}:{ACCOUNT_ID}:etcd-EtcdEmailTopic-1A2B3C"
ADDRESS = "o'brien@example.com"
DAILY = "cron(0 3 * * ? *)"


def create_account(**parameters: str) -> FakeAccount:
    account = FakeAccount()
    add_cluster(account).parameters.update(parameters)
    return account


@pytest.mark.parametrize(
    ("attributes", "causes"),
    [
        (None, ["does not exist"]),
        (SUBSCRIBED | {"KmsMasterKeyId": "alias/aws/sns"}, ["aws/sns"]),
        (SUBSCRIBED | {"KmsMasterKeyId": f"arn:aws:kms:{REGION}:{ACCOUNT_ID}:alias/aws/sns"}, ["aws/sns"]),
        ({"SubscriptionsConfirmed": "0", "SubscriptionsPending": "1"}, ["no confirmed subscription"]),
        ({"SubscriptionsConfirmed": "0", "KmsMasterKeyId": "alias/aws/sns"}, ["aws/sns", "no confirmed"]),
        (SUBSCRIBED | {"KmsMasterKeyId": "alias/team/alias/aws/sns"}, []),
        (SUBSCRIBED, []),
        ({}, []),
    ],
)
def test_undeliverable_alarms_are_a_warning(attributes: dict[str, str] | None, causes: list[str]) -> None:
    account = create_account(AlarmTopicArn=TOPIC)
    if attributes is not None:
        account.sns.topics[TOPIC] = attributes
    terminal = account.run("etcd-resize status --json")
    document = json.loads(terminal.stdout)
    assert (terminal.exit_status, document["next"], len(account.list_requests("get_topic_attributes"))) == (
        0,
        "",
        1,
    )
    for cause, warning in zip(causes, document["warnings"], strict=True):
        assert cause in warning
        assert TOPIC in warning


def create_email_account(attributes: dict[str, str] | None, **parameters: str) -> FakeAccount:
    """Create a stack with ``AlarmEmail``. Its topic has these attributes, or is deleted."""
    account = FakeAccount()
    stack = add_cluster(account)
    stack.parameters.update(AlarmEmail=ADDRESS, **parameters)
    stack.outputs["AlarmEmailTopicArn"] = EMAIL_TOPIC
    if attributes is not None:
        account.sns.topics[EMAIL_TOPIC] = attributes
    return account


def read_warnings(account: FakeAccount) -> list[str]:
    terminal = account.run("etcd-resize status --json")
    document = json.loads(terminal.stdout)
    assert (terminal.exit_status, document["next"]) == (0, "")
    return list(document["warnings"])


@pytest.mark.parametrize(
    ("attributes", "cause"), [(UNCONFIRMED, "no confirmed subscription"), (None, "does not exist")]
)
def test_status_says_how_to_get_a_new_email(attributes: dict[str, str] | None, cause: str) -> None:
    (warning,) = read_warnings(create_email_account(attributes))
    assert cause in warning
    assert [shlex.split(command) for command in warning.partition("Run: ")[2].split(" && ")] == [
        ["etcd-resize", "deploy", "AlarmEmail="],
        ["etcd-resize", "deploy", f"AlarmEmail={ADDRESS}"],
    ]


def test_stack_of_terraform_is_not_told_to_deploy_with_the_command() -> None:
    (warning,) = read_warnings(create_email_account(UNCONFIRMED, ManagedBy="terraform"))
    assert "an empty AlarmEmail" in warning
    assert "etcd-resize deploy" not in warning


@pytest.mark.parametrize(
    ("email_attributes", "own_attributes", "expected"),
    [
        (SUBSCRIBED, SUBSCRIBED, []),
        ({}, SUBSCRIBED, []),
        (UNCONFIRMED, SUBSCRIBED, [ADDRESS]),
        (SUBSCRIBED, UNCONFIRMED, [TOPIC]),
        (UNCONFIRMED, UNCONFIRMED, [ADDRESS, TOPIC]),
    ],
)
def test_each_of_two_topics_has_its_own_warning(
    email_attributes: dict[str, str], own_attributes: dict[str, str], expected: list[str]
) -> None:
    account = create_email_account(email_attributes, AlarmTopicArn=TOPIC)
    account.sns.topics[TOPIC] = own_attributes
    for recipient, warning in zip(expected, read_warnings(account), strict=True):
        assert recipient in warning
        assert "nobody" not in warning


DEFAULTS = {"AlarmEmail": "", "AlarmTopicArn": "", "RestartMembers": "off", "HealAfterMinutes": "0"}


@pytest.mark.parametrize(
    ("parameters", "line"),
    [
        (
            DEFAULTS,
            "Nobody gets the alarms (set AlarmEmail), and dead members stay down (set RestartMembers=on).",
        ),
        (DEFAULTS | {"AlarmEmail": ADDRESS}, "Dead members stay down (set RestartMembers=on)."),
        (
            DEFAULTS | {"AlarmEmail": ADDRESS, "RestartMembers": "on"},
            "Dead members stay down (automatic restarts need 3 members).",
        ),
    ],
)
def test_unused_safeguards_get_one_line_that_changes_nothing_else(
    parameters: dict[str, str], line: str
) -> None:
    terminal = create_account(**parameters).run("etcd-resize status")

    headline, _table, notice = terminal.stdout.split("\n\n")
    assert headline.startswith("etcd is fine")
    assert (notice, terminal.stderr, terminal.exit_status) == (f"{line}\n", "", 0)
    assert read_warnings(create_account(**parameters)) == []


@pytest.mark.parametrize("recipient", [{"AlarmEmail": ADDRESS}, {"AlarmTopicArn": TOPIC}])
@pytest.mark.parametrize("restarts", [{"RestartMembers": "on"}, {"HealAfterMinutes": "10"}])
def test_either_parameter_ends_each_half_of_the_line(
    recipient: dict[str, str], restarts: dict[str, str]
) -> None:
    def format_notice(parameters: dict[str, str]) -> str:
        return format_unused_safeguards_notice(
            parse_situation({"wanted": 3}, parameters=DEFAULTS | parameters)
        )

    assert format_notice(restarts) == "Nobody gets the alarms (set AlarmEmail)."
    assert format_notice(recipient | restarts) == ""


@pytest.mark.parametrize("denial", [ACCESS_DENIED, build_error("AuthorizationError", "not authorized", 403)])
def test_status_prints_nothing_new_if_it_may_not_read_the_topic(denial: Exception) -> None:
    subscribed = create_account(AlarmTopicArn=TOPIC)
    subscribed.sns.topics[TOPIC] = SUBSCRIBED
    expected = subscribed.run("etcd-resize status").output

    for account in (create_account(AlarmTopicArn=TOPIC), create_email_account(UNCONFIRMED)):
        account.responses["get_topic_attributes"] = denial
        assert account.run("etcd-resize status").output == expected


def test_outage_of_sns_leaves_the_topic_unknown() -> None:
    account = create_account(AlarmTopicArn=TOPIC)
    account.responses["get_topic_attributes"] = build_error("InternalError", "try again", 500)
    terminal = account.run("etcd-resize status")
    assert terminal.stdout.startswith("etcd is fine")
    assert "cannot check the alarms' topic, so the result is unknown" in terminal.stderr


@pytest.mark.parametrize(
    ("rate", "command", "warns"),
    [
        ("rate(1 hour)", "deploy SnapshotRate=", True),
        ("rate(1 hour)", "deploy SnapshotRate= --dry-run", True),
        ("rate(1 hour)", "deploy --stack new SnapshotRate= --dry-run", True),
        ("rate(1 hour)", "deploy SnapshotRate=off", False),
        ("", "deploy ClusterSize=3", True),
        ("", "status", True),
        ("off", "status", False),
    ],
)
def test_empty_snapshot_rate_is_a_warning(rate: str, command: str, *, warns: bool) -> None:
    terminal = create_account(SnapshotRate=rate).run(f"etcd-resize {command}")
    assert (terminal.exit_status, terminal.output.count("SnapshotRate is empty")) == (0, warns), (
        terminal.output
    )


@pytest.mark.parametrize("choice", [0, 1])
def test_each_advised_value_ends_the_warning(choice: int) -> None:
    account = create_account(SnapshotRate="")
    assignments = re.findall(r"with ('Snap[^']+'|Snap\S+)", account.run("etcd-resize status").stdout)
    assert account.run(f"etcd-resize deploy {assignments[choice]}").exit_status == 0
    assert account.run("etcd-resize status").stdout.startswith("etcd is fine")


@pytest.mark.parametrize(
    ("rate", "hours", "command", "warns"),
    [
        (DAILY, "0", "status", True),
        (DAILY, "00", "status", True),
        (DAILY, "48", "status", False),
        ("rate(1 hour)", "0", "status", False),
        ("off", "0", "status", False),
        ("rate(1 hour)", "0", f"deploy 'SnapshotRate={DAILY}'", True),
        ("rate(1 hour)", "48", f"deploy 'SnapshotRate={DAILY}'", False),
        ("rate(1 hour)", "48", f"deploy --stack new --dry-run 'SnapshotRate={DAILY}'", True),
        (DAILY, "48", "deploy --dry-run SnapshotMaxAgeHours=0", True),
    ],
)
def test_cron_schedule_without_a_maximum_age_is_a_warning(
    rate: str, hours: str, command: str, *, warns: bool
) -> None:
    terminal = create_account(SnapshotRate=rate, SnapshotMaxAgeHours=hours).run(f"etcd-resize {command}")
    assert terminal.exit_status == 0, terminal.output
    assert terminal.output.count("no alarm fires if the snapshots stop") == warns


def test_advised_maximum_age_ends_the_warning() -> None:
    account = create_account(SnapshotRate=DAILY, SnapshotMaxAgeHours="0")
    (warning,) = json.loads(account.run("etcd-resize status --json").stdout)["warnings"]
    ((name, hours),) = re.findall(r"set (\w+) .* like (\d+)", warning)

    assert account.run(f"etcd-resize deploy {name}={hours}").exit_status == 0
    assert account.run("etcd-resize status").stdout.startswith("etcd is fine")


def test_example_for_contributors_is_the_real_check() -> None:
    recipe = inspect.getdoc(checks)
    assert f"``{check_snapshot_age_limit.__name__}``" in recipe

    functions = re.findall(r"``(_run_\w+)``", recipe)
    sources = [inspect.getsource(getattr(ranking, name)) for name in functions]
    assert [check_snapshot_age_limit.__name__ in source for source in sources] == [False, True]


def test_sizes_by_prefix_are_refused_with_an_empty_snapshot_rate() -> None:
    assert "set SnapshotRate" in create_account(SnapshotRate="").run("etcd-resize status --by-prefix").stderr


@pytest.mark.parametrize("command", ["deploy", "deploy --dry-run", "replace --all --dry-run"])
def test_update_names_the_value_that_it_empties(command: str) -> None:
    account = create_account(SnapshotCopyBucket="copies")
    for stack in account.cloudformation.stacks.values():
        stack.outputs |= {"ReplaceOne": "", "ReplaceAll": "Members=green"}
    terminal = account.run(f"etcd-resize {command} SnapshotCopyBucket=")
    assert terminal.exit_status == 0
    assert re.search("Warning: With an empty SnapshotCopyBucket, .* is copies", terminal.stderr)


@pytest.mark.parametrize("name", ["AlarmEmail", "AlarmTopicArn", "SnapshotCopyBucket", "SnapshotKeyArn"])
@pytest.mark.parametrize(("old", "new", "warns"), [("a", "", True), ("", "", False), ("a", "b", False)])
def test_only_the_update_that_empties_a_value_is_warned_of(
    name: str, old: str, new: str, *, warns: bool
) -> None:
    assert len([*describe_empty_values(StackParameters({name: old}), StackParameters({name: new}))]) == warns


def test_each_parameter_that_can_be_empty_says_what_that_means_and_warns_unless_it_is_the_default() -> None:
    for name, declaration in release_files.load_template()["Parameters"].items():
        if (
            declaration["Type"] in {"String", "CommaDelimitedList"}
            and "" in declaration.get("AllowedValues", [""])
            and re.fullmatch(declaration.get("AllowedPattern", ""), "") is not None
        ):
            warnings = [*describe_empty_values(StackParameters(), StackParameters({name: ""}))]
            assert bool(warnings) == bool(declaration["Default"]), name
            assert "empty" in declaration["Description"] or name == "AutomaticReplacement", name


def test_copies_without_a_key_are_reported_until_they_have_one_and_block_no_update() -> None:
    required = {
        "ImageId": "/etcd/image",
        "InstanceType": "t4g.small",
        "SubnetIds": "subnet-a",
        "VolumeSize": "20",
        "VpcId": "vpc-1",
    }
    account = create_account(SnapshotCopyBucket="copies", Tls="on", **required)
    terminal = account.run("etcd-resize status --json")
    (warning,) = json.loads(terminal.stdout)["warnings"]
    assert terminal.exit_status == 0
    assert re.search(
        "bucket copies gets all data and the CA's private key.*SnapshotCopyKeyArn.*change the CA", warning
    )

    assert account.run("etcd-resize deploy StabilizationSeconds=1").exit_status == 0

    refusal = account.run("etcd-resize deploy SnapshotCopyBucket=other")
    assert refusal.exit_status == 1
    assert "set SnapshotCopyKeyArn" in refusal.stderr

    key = "arn:aws:kms:eu-west-1:123456789012:key/copies"
    assert account.run(f"etcd-resize deploy SnapshotCopyKeyArn={key}").exit_status == 0
    assert account.run("etcd-resize status").stdout.startswith("etcd is fine")
