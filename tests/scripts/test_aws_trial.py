"""Test the report and the cleanup of `make aws-trial`.

With `PLAYGROUND=1` and a playground that deviates from AWS in one respect, the report must name that deviation.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from botocore import credentials

from etcd_resize.aws import find_instances
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.session import account_plan
from etcd_resize_cli.deployment.checks import quota
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.client.profiles import PROFILES
from scripts.aws_trial import capacity
from scripts.aws_trial.__main__ import main
from scripts.aws_trial.account import TrialAccount
from scripts.aws_trial.assumptions import ASSUMPTIONS, CHECKS_BY_PROBE, select_playground_assumptions
from scripts.aws_trial.context import TRIAL_DIR
from scripts.aws_trial.observations import (
    DatedEvent,
    DescriptionRecord,
    Event,
    KeyProbe,
    NestedChangeSetRecord,
    Probe,
    S3Outcome,
    TrialObservations,
)
from scripts.aws_trial.report import render_report
from scripts.aws_trial.resources import (
    KEYS_STACK_NAME,
    SAM_STACK_NAME,
    TrialResources,
    find_default_role_conflict,
)
from scripts.aws_trial.subjects import kms_keys
from scripts.aws_trial.subjects.descriptions import probe_descriptions
from scripts.aws_trial.subjects.event_dates import probe_event_dates
from scripts.aws_trial.subjects.ssm_parameters import PARAMETER_VALUE
from scripts.aws_trial.trial import Trial
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port

DEVIATION_DIRECTORY = Path(__file__).parent / "otherwise"
UPLOAD_BUCKET = "etcd-resize-000000000000-us-east-1"
MEMBER_IDS = {"Member1/Instance": "i-1", "Member1/GreenInterface": "eni-1"}
BUCKET_TEMPLATE = """
Resources:
  Bucket: {Type: AWS::S3::Bucket, DeletionPolicy: Retain, Properties: {VersioningConfiguration: {Status: Enabled}}}
Outputs: {SourceBucket: {Value: !Ref Bucket}}
"""
CLUSTER_TEMPLATE = """
Parameters: {ClusterSize: {Type: String, Default: '1'}}
Resources: {Handle: {Type: AWS::CloudFormation::WaitConditionHandle}}
"""


def run_trial(folder: Path, *options: str) -> int:
    """Run the trial in its own playground, and return its exit status."""
    paths = ["--directory", str(folder / "playground"), "--result", str(folder)]
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        with mock.patch.dict(os.environ):
            return main(
                [
                    "--playground",
                    "--network",
                    COMMAND_NETWORK,
                    "--port",
                    str(find_free_port()),
                    *paths,
                    *options,
                ]
            )
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def list_resources(account: TrialAccount) -> list[str]:
    """Return the names of the account's stacks, buckets, roles, secrets and running instances."""
    stacks = account.client("cloudformation").describe_stacks()["Stacks"]
    instances = find_instances(account.client("ec2"), {"instance-state-name": ["running"]})
    return sorted(
        [stack["StackName"] for stack in stacks]
        + [bucket["Name"] for bucket in account.client("s3").list_buckets()["Buckets"]]
        + [role["RoleName"] for role in account.client("iam").list_roles()["Roles"]]
        + [secret["Name"] for secret in account.client("secretsmanager").list_secrets()["SecretList"]]
        + [instance["InstanceId"] for instance in instances]
    )


def list_sam_uploads(account: TrialAccount) -> list[str]:
    """Return the key of each version and each delete marker in sam's own bucket."""
    if not (bucket := account.get_outputs(SAM_STACK_NAME).get("SourceBucket")):
        return []
    listing = account.client("s3").list_object_versions(Bucket=bucket)
    return sorted(entry["Key"] for entry in (*listing.get("Versions", ()), *listing.get("DeleteMarkers", ())))


@pytest.fixture
def remaining(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that receives the resources that a trial has added to the account and left there.

    sam's own stack and bucket may stay, but the files in that bucket count.
    """
    names, run = ["the trial has not ended"], Trial.run

    def run_and_list_resources(trial: Trial) -> None:
        before = list_resources(trial.account)
        try:
            run(trial)
        finally:
            added = [name for name in list_resources(trial.account) if name not in before]
            names[:] = [name for name in added if not name.startswith(SAM_STACK_NAME)]
            names.extend(list_sam_uploads(trial.account))

    monkeypatch.setattr(Trial, "run", run_and_list_resources)
    return names


@pytest.fixture
def account(tmp_path: Path) -> Iterator[TrialAccount]:
    with (
        Playground(tmp_path / "playground", network=COMMAND_NETWORK, port=find_free_port()) as playground,
        mock.patch.dict(os.environ, playground.environment, XDG_CONFIG_HOME=str(tmp_path)),
    ):
        yield TrialAccount(print)


@pytest.mark.long
@pytest.mark.stack
def test_trial_skips_what_a_restricted_account_forbids(tmp_path: Path, remaining: list[str]) -> None:
    status = run_trial(tmp_path, "--account", "restricted")
    text = (tmp_path / "page.md").read_text(encoding="utf-8")
    assert status == 0, text
    assert re.findall(r"^Skipped (.*?):", text, re.MULTILINE) == [
        Probe.README_ROUTE,
        Probe.THREE_MEMBERS,
        Probe.OTHER_REGION,
    ]
    assert remaining == []


@pytest.mark.long
@pytest.mark.stack
def test_trial_cleans_up_after_ctrl_c_during_a_deployment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, remaining: list[str]
) -> None:
    initialize = TrialAccount.__init__

    def initialize_with_interruption(account: TrialAccount, _echo: object) -> None:
        def press_ctrl_c_once_the_cluster_exists(line: str) -> None:
            print(line)  # noqa: T201 - pytest shows the output after a failure
            if account.get_stack_status("trial-etcd") in {"CREATE_IN_PROGRESS", "DELETE_IN_PROGRESS"}:
                signal.raise_signal(signal.SIGINT)

        initialize(account, press_ctrl_c_once_the_cluster_exists)

    monkeypatch.setattr(TrialAccount, "__init__", initialize_with_interruption)
    assert run_trial(tmp_path, "--account", "restricted") == 130
    assert "create a cluster" not in (tmp_path / "page.md").read_text(encoding="utf-8")
    assert remaining == []


@pytest.mark.long
@pytest.mark.stack
def test_trial_cleans_up_after_a_failed_deployment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, remaining: list[str], capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(PROFILES, "failing", {"launch-fails": "Member1"})
    assert run_trial(tmp_path, "--account", "failing") == 1
    output = "".join(capfd.readouterr())
    assert "`sam deploy` failed" in output
    assert "Deleted the bucket etcd-trial-" in output
    assert remaining == []


@pytest.mark.long
@pytest.mark.stack
def test_cleanup_keeps_what_others_use_and_continues_after_an_error(account: TrialAccount) -> None:
    cloudformation, resources = account.client("cloudformation"), TrialResources(account, print)
    role_arn = account.run_command("role", "--whole-account")[1].split()[-1]
    account.create_bucket(UPLOAD_BUCKET, account.region)
    cloudformation.create_stack(StackName="other", TemplateBody=CLUSTER_TEMPLATE, RoleARN=role_arn)
    before = list_resources(account)
    assert resources.delete_all() == ["the role etcd-resize"]
    assert list_resources(account) == before

    account.delete_stack("other")
    before, resources = list_resources(account), TrialResources(account, print)
    account.create_bucket(resources.bucket, account.region)
    cloudformation.create_change_set(
        StackName="trial-etcd",
        ChangeSetName="interrupted",
        ChangeSetType="CREATE",
        TemplateBody=CLUSTER_TEMPLATE,
    )
    cloudformation.create_stack(
        StackName="trial-etcd-probes", TemplateBody=CLUSTER_TEMPLATE, EnableTerminationProtection=True
    )
    with pytest.raises(PlaygroundError, match="needs the names of these resources: the stack trial-etcd,"):
        TrialResources(account, print)
    assert resources.delete_all() == ["the stack trial-etcd-probes"]
    assert list_resources(account) == sorted([*before, "trial-etcd-probes"])


def create_bucket_stack(account: TrialAccount, name: str) -> str:
    """Create a stack that retains its bucket, and return the name of that bucket."""
    account.client("cloudformation").create_stack(StackName=name, TemplateBody=BUCKET_TEMPLATE)
    account.wait_for_stack_operation(name)
    return account.get_outputs(name)["SourceBucket"]


@pytest.mark.long
@pytest.mark.stack
def test_cleanup_removes_only_its_own_files_and_notices_an_idle_purge(
    account: TrialAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    account.cluster_name = "etcd-trial-1"
    earlier_bucket = create_bucket_stack(account, account.cluster_name)
    account.delete_stack(account.cluster_name)

    sam_bucket = create_bucket_stack(account, SAM_STACK_NAME)
    for key in ("etcd-trial-1/code", "etcd-trial-1/code", "etcd-trial-12/code", "code"):
        account.client("s3").put_object(Bucket=sam_bucket, Key=key, Body=b"")

    run_command = mock.Mock(return_value=(0, ""))
    monkeypatch.setattr(account, "run_command", run_command)
    assert TrialResources(account, print, "etcd").delete_all() == []
    run_command.assert_not_called()

    resources = TrialResources(account, print, "etcd")
    bucket = create_bucket_stack(account, account.cluster_name)
    assert resources.delete_all() == []

    run_command.assert_called_with("purge", "--yes", bucket)
    assert resources.purge_failures == [f"{bucket} is left"]
    assert list_resources(account) == sorted([earlier_bucket, sam_bucket, SAM_STACK_NAME])
    assert list_sam_uploads(account) == ["code", "etcd-trial-12/code"]


@pytest.mark.long
@pytest.mark.stack
def test_trial_leaves_the_default_role_to_the_accounts_own_stacks(account: TrialAccount) -> None:
    resources = TrialResources(account, print, "etcd")
    elsewhere = account.client("cloudformation", "eu-west-1")
    elsewhere.create_stack(StackName="etcdprod", TemplateBody=CLUSTER_TEMPLATE)

    with pytest.raises(PlaygroundError, match="Nothing was created, because the account has a stack"):
        resources.record_initial_state()

    account.client("iam").create_role(RoleName="etcd-resize-etcd", AssumeRolePolicyDocument="{}")
    assert find_default_role_conflict(account) == "the account has the default role already"


@pytest.mark.long
@pytest.mark.stack
def test_report_names_the_assumption_that_does_not_hold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, remaining: list[str]
) -> None:
    original_environment = Playground._build_server_environment

    def environment(playground: Playground) -> dict[str, str]:
        variables = original_environment(playground)
        return variables | {"PYTHONPATH": f"{DEVIATION_DIRECTORY}{os.pathsep}{variables['PYTHONPATH']}"}

    monkeypatch.setattr(Playground, "_build_server_environment", environment)
    status = run_trial(tmp_path)
    text = (tmp_path / "page.md").read_text(encoding="utf-8")
    assert remaining == []
    assert "Skipped" not in text
    assumptions = re.findall(r"^\| .* \| (?:\*\*no\*\*|not seen) \|.*$", text, re.MULTILINE)
    assert status == 1
    assert len(assumptions) == 1, text
    assert assumptions[0].startswith("| The data are on an encrypted volume of 20 GiB | **no** |")
    assert "not encrypted" in assumptions[0]


@pytest.mark.long
@pytest.mark.stack
def test_trial_records_event_dates_outdated_descriptions_and_missing_outputs(
    account: TrialAccount, tmp_path: Path
) -> None:
    (tmp_path / "playground/control/eventual-consistency").write_text("5 always", encoding="utf-8")
    account.create_bucket("receipts", account.region)
    account.create_stack(
        "described", TRIAL_DIR / "descriptions.yaml", {"Value": "first", "Bucket": "receipts"}
    )
    dated = TrialObservations(dated_events=probe_event_dates(account, "described", "receipts"))
    assert render_report(dated, "AWS", ASSUMPTIONS).count("| yes |") == 1, dated.dated_events
    record = probe_descriptions(account, "described")
    assert {"UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_FAILED"} <= record.statuses_without_outputs
    assert "UPDATE_COMPLETE" in record.statuses_with_outputs
    assert 2 < max(record.ages) < 6
    assert render_report(TrialObservations(descriptions=record), "AWS", ASSUMPTIONS).count("| yes |") == 3
    deviating = DescriptionRecord(["UPDATE_COMPLETE"], set(), {"UPDATE_ROLLBACK_COMPLETE"}, [60.0])
    assert (
        render_report(TrialObservations(descriptions=deviating), "AWS", ASSUMPTIONS).count("| **no** |") == 3
    )
    assert account.delete_stack("described") == "DELETE_COMPLETE"


@pytest.mark.parametrize(("distance", "text"), [(-20.0, "-20.0 s"), (60.0, "+60.0 s"), (None, "unknown")])
def test_report_shows_a_date_that_does_not_fit_its_turn(distance: float | None, text: str) -> None:
    update = DatedEvent("UPDATE_IN_PROGRESS", 0.5)
    events = [update, DatedEvent("UPDATE_ROLLBACK_IN_PROGRESS", distance), update]
    report = render_report(TrialObservations(dated_events=events, fallback_count=1), "AWS", ASSUMPTIONS)
    assert report.count("| **no** |") == 2
    assert f"+0.5 s in UPDATE_IN_PROGRESS, {text} in UPDATE_ROLLBACK_IN_PROGRESS" in report


def test_playground_without_dns_omits_only_the_assumption_about_names() -> None:
    with_dns = select_playground_assumptions(has_dns=True)
    without_dns = select_playground_assumptions(has_dns=False)
    assert with_dns.keys() - without_dns.keys() == {
        "A client that knows only the initial DNS names finds the cluster at the end"
    }


def test_a_closed_pipe_does_not_end_the_trial() -> None:
    program = "from scripts.aws_trial.__main__ import print_progress; print_progress('a'); print('b')"
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as pipe:
        subprocess.run([sys.executable, "-c", program], cwd=TRIAL_DIR.parents[1], stdout=pipe, check=True)


def test_client_fits_into_a_stack_parameter() -> None:
    assert (TRIAL_DIR / "client.py").stat().st_size <= 4096


def test_trial_supports_credentials_from_aws_login() -> None:
    assert credentials.EC is not None, "boto3 needs awscrt for them"


def test_report_lists_failed_assumptions_first() -> None:
    denied = Event(
        1.0, "etcd", "Snapshots", "AWS::S3::Bucket", "CREATE_FAILED", reason="not authorized to perform: s3:X"
    )
    facts = TrialObservations(credentials="`login`, 14 minutes", events=[denied], public_addresses=[""])
    first, _, head, _, row, *_ = render_report(facts, "AWS, eu-west-1", ASSUMPTIONS).splitlines()
    assert first.startswith("**AWS, eu-west-1: ")
    assert first.endswith(" assumptions hold.** Credentials: `login`, 14 minutes.")
    assert head == "| assumption | held | seen |"
    assert row == (
        "| CloudFormation has all permissions with the service role | **no** | not authorized to perform: s3:X |"
    )
    assert "credentials expire" not in render_report(facts, "AWS", ASSUMPTIONS), (
        "they have outlasted the trial"
    )
    late = replace(
        facts, status_after_expiry="CREATE_FAILED The security token included in the request is expired"
    )
    assert "| Without a service role, a change fails when the credentials expire | yes |" in render_report(
        late, "AWS", ASSUMPTIONS
    )


def test_report_redacts_user_names_and_truncates_long_messages() -> None:
    role = "arn:aws:sts::123456789012:assumed-role/etcd-resize/AWSCloudFormation"
    person = "arn:aws:sts::123456789012:assumed-role/Admin/alice@example.com"
    reason = f"User: {person} is not authorized\nto do a|b, and {role} is not, either. " + "again " * 100
    denied = Event(1.0, "etcd", "Snapshots", "AWS::S3::Bucket", "CREATE_FAILED", reason=reason)
    row = render_report(TrialObservations(events=[denied]), "AWS", ASSUMPTIONS).splitlines()[4]
    assert "alice" not in row
    assert f":assumed-role/… is not authorized to do a\\|b, and {role} is not" in row
    assert row.endswith("… |")
    assert len(row) < 500


def test_the_report_says_how_long_route_53_took_for_the_names_of_a_member() -> None:
    events = [
        Event(at, f"etcd-Member{number}", "PublishedNames", "Custom::EtcdNames", f"CREATE_{status}")
        for number, at, status in (
            (1, 0, "IN_PROGRESS"),
            (2, 0, "IN_PROGRESS"),
            (1, 2, "COMPLETE"),
            (2, 7, "COMPLETE"),
        )
    ]
    rows = render_report(TrialObservations(events=events), "AWS", ASSUMPTIONS)
    assert "names of several members within a minute | yes | 2 changes, the longest took 7 s |" in rows


@pytest.mark.parametrize(
    ("tag", "layer", "settings_begun_at", "verdict"),
    [("arn:member", "PackagesArm64", 6, "yes"), ("arn:parent", "BuildGuard1a2b", 4, "**no**")],
)
def test_the_report_evaluates_the_events_of_the_creation(
    tag: str, layer: str, settings_begun_at: int, verdict: str
) -> None:
    events = [
        Event(1, "arn:parent", layer, "AWS::Lambda::LayerVersion", "CREATE_COMPLETE"),
        Event(5, "arn:parent", "Inside", "AWS::Lambda::Function", "CREATE_COMPLETE"),
        Event(settings_begun_at, "arn:parent", "Settings", "Custom::EtcdSettings", "CREATE_IN_PROGRESS"),
        Event(9, "arn:member", "Instance", "AWS::EC2::Instance", "CREATE_COMPLETE", "i-1"),
    ]
    report = render_report(
        TrialObservations(
            events=events, stack_ids_by_instance={"i-1": tag}, found_by_address={"i-1": verdict == "yes"}
        ),
        "AWS",
        ASSUMPTIONS,
    )
    for assumption in (
        "the ID of its nested stack",
        "the addresses of its network interfaces",
        "the layer `BuildGuard`",
        "the proxy function is complete",
    ):
        assert f"{assumption} | {verdict} |" in report


@pytest.mark.parametrize(
    ("seconds", "throughput", "verdict"),
    [(5, "40.0", "yes | it would take 215"), (20, "10.0", "**no** | it would take 859")],
)
def test_the_report_records_the_throughput_of_a_snapshot(seconds: int, throughput: str, verdict: str) -> None:
    report = render_report(TrialObservations(timed_snapshot=(200_000_000, seconds)), "AWS", ASSUMPTIONS)
    assert f"a snapshot of 200 MB took {seconds}.0 s, at {throughput} MB/s" in report
    assert f"8 GiB ends before its timeout | {verdict} of 600 s |" in report


def choose_layout(monkeypatch: pytest.MonkeyPatch, vcpus: int, *, is_allowed: bool | None) -> capacity.Layout:
    plan = {True: "paid", False: "free", None: "unknown"}[is_allowed]
    monkeypatch.setattr(quota, "check_free_plan", lambda *_: "")
    monkeypatch.setattr(quota, "read_vcpu_quota_usage", lambda *_: quota.Usage("eu-west-1", vcpus, 0, 0, 2))
    monkeypatch.setattr(account_plan, "read_account_plan", lambda _: plan)
    monkeypatch.setattr(networks, "list_zones_offering_instance_type", lambda *_: ["eu-west-1a"])
    return capacity.choose_layout(mock.Mock(), "trial-etcd")


@pytest.mark.parametrize(
    ("vcpus", "is_allowed", "expected"),
    [
        (6, True, ("t4g.small", 3)),
        (5, True, ("c6g.medium", 3)),
        (2, True, ("c6g.medium", 2)),
        (5, False, ("t4g.small", 2)),
        (5, None, ("t4g.small", 2)),
    ],
)
def test_the_trial_chooses_a_layout_that_fits_the_quota_and_the_plan(
    monkeypatch: pytest.MonkeyPatch, vcpus: int, expected: tuple[str, int], *, is_allowed: bool | None
) -> None:
    assert choose_layout(monkeypatch, vcpus, is_allowed=is_allowed) == capacity.Layout(*expected)


def test_the_trial_refuses_an_account_whose_quotas_are_too_low(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(PlaygroundError, match=r"needs 2 vCPUs, .* has 1 of 1 left"):
        choose_layout(monkeypatch, 1, is_allowed=True)
    with pytest.raises(PlaygroundError, match=r"needs 4 vCPUs, .* has 3 of 3 left"):
        choose_layout(monkeypatch, 3, is_allowed=False)
    account = mock.Mock()
    account.client().get_account_settings.return_value = {"AccountLimit": {"ConcurrentExecutions": 5}}
    with pytest.raises(PlaygroundError, match="this account allows 5"):
        capacity.get_and_validate_lambda_concurrency_limit(account)


@pytest.mark.parametrize(
    ("expected", "deviating"),
    [
        (TrialObservations(presigned=("200", "403")), TrialObservations(presigned=("200", "200"))),
        (TrialObservations(presigned=("200", "403")), TrialObservations(presigned=("403", "403"))),
        (
            TrialObservations(empty_secret=("ResourceNotFoundException: ", "accepted")),
            TrialObservations(empty_secret=("accepted",) * 2),
        ),
        (
            TrialObservations(timeout_log=(1, "Status: timeout")),
            TrialObservations(timeout_log=(0, "Status: too late")),
        ),
        (
            TrialObservations(parameter_refusal="Unable to fetch parameters [a]"),
            TrialObservations(parameter_refusal="accepted"),
        ),
        (
            TrialObservations(reused_secret_token=(True, "ResourceExistsException: ")),
            TrialObservations(reused_secret_token=(True, "accepted")),
        ),
        (
            TrialObservations(reused_secret_token=(True, "ResourceExistsException: ")),
            TrialObservations(reused_secret_token=(False, "ResourceExistsException: ")),
        ),
        (
            TrialObservations(scheduled_secret=("InvalidRequestException: marked for deletion",) * 2),
            TrialObservations(scheduled_secret=("InvalidRequestException: deleted",) * 2),
        ),
        (TrialObservations(resolved_value=PARAMETER_VALUE), TrialObservations(resolved_value="")),
        (
            TrialObservations(invalid_parameters=(True, False)),
            TrialObservations(invalid_parameters=(True, True)),
        ),
        (
            TrialObservations(one_vcpu_types={"t2.small": (1, 1024)}),
            TrialObservations(one_vcpu_types={"t2.small": (2, 2048)}),
        ),
        (
            TrialObservations(stack_name_tags=["trial-etcd-Member1-AB12CD"]),
            TrialObservations(stack_name_tags=["trial-etcd"]),
        ),
        (
            TrialObservations(template_metadata={"ServiceRoleRevision": 20}),
            TrialObservations(template_metadata={}),
        ),
        (
            TrialObservations(check_memory_mb=512, snapshot_check=(0, "")),
            TrialObservations(check_memory_mb=512, snapshot_check=(1, "")),
        ),
        (
            TrialObservations(check_memory_mb=512, snapshot_check=(0, "")),
            TrialObservations(check_memory_mb=3008, snapshot_check=(0, "")),
        ),
        (TrialObservations(keeps_zone_association=True), TrialObservations(keeps_zone_association=False)),
        (TrialObservations(sandbox=("EPERM", False)), TrialObservations(sandbox=("accepted", False))),
        (
            TrialObservations(validation_reasons=["Taken: it exists"]),
            TrialObservations(validation_reasons=[]),
        ),
        (TrialObservations(restore_key_counts=(5, 8, 5)), TrialObservations(restore_key_counts=(5, 8, 8))),
        (TrialObservations(repeated_subnet="accepted"), TrialObservations(repeated_subnet="not accepted")),
        (
            TrialObservations(launch_with_volume_key="CREATE_COMPLETE"),
            TrialObservations(launch_with_volume_key="Client.InvalidKMSKey.InvalidState"),
        ),
        (TrialObservations(express_failures=[]), TrialObservations(express_failures=["Cluster: timeout"])),
        (
            TrialObservations(unlisted_instance_deletion="DELETE_COMPLETE"),
            TrialObservations(unlisted_instance_deletion="DELETE_FAILED not authorized"),
        ),
        *(
            (
                TrialObservations(
                    nested_change_set=NestedChangeSetRecord("UPDATE_COMPLETE", MEMBER_IDS, MEMBER_IDS)
                ),
                TrialObservations(nested_change_set=NestedChangeSetRecord(outcome, MEMBER_IDS, ids_after)),
            )
            for outcome, ids_after in (
                ("UPDATE_COMPLETE", {**MEMBER_IDS, "Member1/Instance": "i-2"}),
                ("the change set is in FAILED", MEMBER_IDS),
            )
        ),
        (TrialObservations(purge_failures=[]), TrialObservations(purge_failures=["a is left"])),
        (TrialObservations(found_root_volumes=[True]), TrialObservations(found_root_volumes=[True, False])),
        (TrialObservations(found_parent_ids=[True]), TrialObservations(found_parent_ids=[True, False])),
        (
            TrialObservations(peak_size=3, sizes_deployed_with_sam=[1, 3]),
            TrialObservations(peak_size=3, sizes_deployed_with_sam=[1, 1]),
        ),
        (TrialObservations(retained_network_fields=[]), TrialObservations(retained_network_fields=["VpcId"])),
    ],
)
def test_the_report_evaluates_the_responses_to_the_probes(
    expected: TrialObservations, deviating: TrialObservations
) -> None:
    assert render_report(expected, "AWS", ASSUMPTIONS).count("| yes |") == 1
    assert render_report(deviating, "AWS", ASSUMPTIONS).count("| **no** |") == 1


@pytest.mark.parametrize(
    ("assumption", "resource_type", "operation", "reason"),
    [
        ("KMS sets", "AWS::KMS::Key", "CREATE", '"Unauthorized tagging operation"'),
        (
            "KMS sets",
            "AWS::KMS::Key",
            "CREATE",
            "The new key policy will not allow you to update the key policy",
        ),
        ("CloudFormation tags", "AWS::EC2::Instance", "CREATE", "not authorized to perform: ec2:CreateTags"),
        ("A security group", "AWS::EC2::SecurityGroup", "DELETE", "You are not authorized"),
    ],
)
def test_report_blames_a_condition_of_the_role_only_for_a_denial(
    assumption: str, resource_type: str, operation: str, reason: str
) -> None:
    (check,) = (check for sentence, check in ASSUMPTIONS.items() if sentence.startswith(assumption))
    completed = Event(0, "stack", "Resource", resource_type, f"{operation}_COMPLETE")
    denied = replace(completed, status=f"{operation}_FAILED", reason=reason)
    cancelled = replace(denied, reason="Resource creation cancelled")

    assert check(TrialObservations(events=[completed])) == (True, completed.status)
    assert check(TrialObservations(events=[completed, denied])) == (False, reason)
    assert check(TrialObservations(events=[cancelled])) is None


KEY_ARN = "arn:aws:kms:us-east-1:000000000000:key/1234"
WITH_KEY = S3Outcome({"SSEKMSKeyId": KEY_ARN})
DENIED_DECRYPTION = S3Outcome({}, "AccessDenied", "User: x is not authorized to perform: kms:Decrypt")


@pytest.mark.parametrize(
    ("probe", "deviating"),
    [
        (KeyProbe.READ, S3Outcome({"ServerSideEncryption": "AES256"})),
        (KeyProbe.READ, S3Outcome({"SSEKMSKeyId": KEY_ARN, "ETag": f'"{kms_keys.CONTENT_MD5}"'})),
        (KeyProbe.DENIED_PRESIGNED_WRITE, S3Outcome()),
        (KeyProbe.READ_WITHOUT_DECRYPT, S3Outcome({}, "AccessDenied", "Access Denied")),
        (KeyProbe.WRITE_WITH_HEADER, WITH_KEY),
        (KeyProbe.WRITE_WITHOUT_BUCKET_KEY, DENIED_DECRYPTION),
        (KeyProbe.PART_WITHOUT_DECRYPT, WITH_KEY),
        (KeyProbe.HEAD_WITHOUT_DECRYPT, DENIED_DECRYPTION),
        (KeyProbe.READ_WITH_DISABLED_KEY, S3Outcome({}, "InvalidRequest", "KMS.DisabledException")),
        (KeyProbe.WRITE_WITH_MISSING_KEY, S3Outcome()),
    ],
)
def test_report_names_a_deviating_use_of_the_kms_key(probe: KeyProbe, deviating: S3Outcome) -> None:
    facts = TrialObservations(default_key_arn=KEY_ARN, key_outcomes={probe: deviating})
    assert render_report(facts, "AWS", ASSUMPTIONS).count("| **no** |") == 1


@pytest.mark.long
@pytest.mark.stack
def test_playground_uses_a_kms_key_as_the_trial_assumes(account: TrialAccount) -> None:
    facts, resources, before = TrialObservations(), TrialResources(account, print), list_resources(account)
    account.create_stack(KEYS_STACK_NAME, TRIAL_DIR / "keys.yaml", {})
    kms_keys.probe_default_key(account, KEYS_STACK_NAME, facts)
    report = render_report(facts, "AWS", ASSUMPTIONS)
    assert report.count("| yes |") == len(CHECKS_BY_PROBE[Probe.KMS_KEY]), report
    assert resources.delete_all() == []
    assert list_resources(account) == before
