"""Test the report of `make aws-trial`.

With `PLAYGROUND=1` and a playground that deviates from AWS in one respect, the report must name that deviation.
"""

from __future__ import annotations

import os
import re
import signal
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from botocore import credentials

from etcd_resize_cli.deployment import quota
from playground.client.account import PlaygroundError
from playground.client.local import Playground
from scripts.aws_trial import capacity
from scripts.aws_trial.__main__ import main
from scripts.aws_trial.assumptions import (
    ASSUMPTIONS,
    Event,
    TrialObservations,
    render_report,
    select_playground_assumptions,
)
from scripts.aws_trial.probes import PARAMETER_VALUE
from scripts.aws_trial.trial import TRIAL_DIR
from tests.support.addresses import COMMAND_NETWORK, find_free_port

DEVIATION_DIRECTORY = Path(__file__).parent / "otherwise"


@pytest.mark.long
@pytest.mark.stack
@pytest.mark.timeout(1200)
def test_report_names_the_assumption_that_does_not_hold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original_environment = Playground._build_server_environment

    def environment(playground: Playground) -> dict[str, str]:
        variables = original_environment(playground)
        return variables | {"PYTHONPATH": f"{DEVIATION_DIRECTORY}{os.pathsep}{variables['PYTHONPATH']}"}

    monkeypatch.setattr(Playground, "_build_server_environment", environment)
    path_options = ["--directory", str(tmp_path / "playground"), "--result", str(tmp_path)]
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    with mock.patch.dict(os.environ):
        status = main(
            ["--playground", "--network", COMMAND_NETWORK, "--port", str(find_free_port()), *path_options]
        )
    for number, handler in handlers.items():
        signal.signal(number, handler)
    text = (tmp_path / "page.md").read_text(encoding="utf-8")
    assumptions = re.findall(r"^\| .* \| (?:\*\*no\*\*|not seen) \|.*$", text, re.MULTILINE)
    assert status == 1
    assert len(assumptions) == 1, text
    assert assumptions[0].startswith("| The data are on an encrypted volume of 20 GiB | **no** |")
    assert "not encrypted" in assumptions[0]


def test_playground_without_dns_omits_only_the_assumption_about_names() -> None:
    with_dns = select_playground_assumptions(has_dns=True)
    without_dns = select_playground_assumptions(has_dns=False)
    assert with_dns.keys() - without_dns.keys() == {
        "A client that knows only the initial DNS names finds the cluster at the end"
    }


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


def choose_type_with_quota(
    monkeypatch: pytest.MonkeyPatch, vcpus: int, smaller: str | None = "c6g.medium"
) -> str:
    monkeypatch.setattr(quota, "read_vcpu_quota_usage", lambda *_: quota.Usage("eu-west-1", vcpus, 0, 0, 2))
    monkeypatch.setattr(quota, "find_single_vcpu_instance_type", lambda *_: smaller)
    return capacity.choose_instance_type(mock.Mock(), "etcd-trial")


@pytest.mark.parametrize(("vcpus", "expected"), [(6, "t4g.small"), (5, "c6g.medium"), (3, "c6g.medium")])
def test_the_trial_chooses_an_instance_type_that_fits_the_quota(
    monkeypatch: pytest.MonkeyPatch, vcpus: int, expected: str
) -> None:
    assert choose_type_with_quota(monkeypatch, vcpus) == expected


def test_the_trial_refuses_an_account_whose_quotas_are_too_low(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(PlaygroundError, match=r"needs 3 vCPUs, .* has 2 of 2 left"):
        choose_type_with_quota(monkeypatch, 2)
    with pytest.raises(PlaygroundError, match=r"needs 6 vCPUs, .* has 5 of 5 left"):
        choose_type_with_quota(monkeypatch, 5, smaller=None)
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
            TrialObservations(stack_name_tags=["etcd-trial-Member1-AB12CD"]),
            TrialObservations(stack_name_tags=["etcd-trial"]),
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
        (TrialObservations(retained_network_fields=[]), TrialObservations(retained_network_fields=["VpcId"])),
    ],
)
def test_the_report_evaluates_the_responses_to_the_probes(
    expected: TrialObservations, deviating: TrialObservations
) -> None:
    assert render_report(expected, "AWS", ASSUMPTIONS).count("| yes |") == 1
    assert render_report(deviating, "AWS", ASSUMPTIONS).count("| **no** |") == 1
