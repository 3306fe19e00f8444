"""Probe how CloudFormation and SSM behave after the SSM parameter of ``probes.yaml`` is deleted."""

from __future__ import annotations

from typing import Any

from scripts.aws_trial.checks import CheckResult, check_response_contains
from scripts.aws_trial.observations import TrialObservations
from scripts.aws_trial.responses import call_and_describe_outcome

PARAMETER_VALUE = "a probe of the trial"


def read_resolved_ssm_parameter_value(cloudformation: Any, stack: str) -> str:
    """Return the ResolvedValue that DescribeStacks shows for the stack's SSM parameter, or an empty string."""
    (description,) = cloudformation.describe_stacks(StackName=stack)["Stacks"]
    parameters = {parameter["ParameterKey"]: parameter for parameter in description["Parameters"]}
    return str(parameters["Doomed"].get("ResolvedValue", ""))


def probe_ssm_reports_parameters_invalid(ssm: Any, deleted: str, public: str) -> tuple[bool, bool]:
    """Test whether SSM reports a deleted parameter and a public parameter as invalid, and return both results."""

    def is_invalid(name: str) -> bool:
        return name in ssm.get_parameters(Names=[name]).get("InvalidParameters", ())

    return is_invalid(deleted), is_invalid(public)


def probe_update_after_deleting_ssm_parameter(
    cloudformation: Any, ssm: Any, stack: str, parameter: str
) -> str:
    """Delete an SSM parameter that the stack refers to, try a stack update, and return CloudFormation's response."""
    ssm.delete_parameter(Name=parameter)
    return call_and_describe_outcome(
        cloudformation.update_stack,
        StackName=stack,
        UsePreviousTemplate=True,
        Capabilities=["CAPABILITY_IAM"],
        Parameters=[
            {"ParameterKey": "Doomed", "UsePreviousValue": True},
            {"ParameterKey": "Bucket", "ParameterValue": "amzn-s3-demo-none"},
        ],
    )


def check_deleted_ssm_parameter_refusal(facts: TrialObservations) -> CheckResult | None:
    return check_response_contains(facts.parameter_refusal, "Unable to fetch parameters")


def check_deleted_ssm_parameter_keeps_resolved_value(facts: TrialObservations) -> CheckResult | None:
    if facts.resolved_value is None:
        return None
    return (facts.resolved_value == PARAMETER_VALUE, f"it shows {facts.resolved_value or 'no value'}")


def check_only_deleted_ssm_parameter_is_invalid(facts: TrialObservations) -> CheckResult | None:
    if facts.invalid_parameters is None:
        return None
    deleted, public = ("invalid" if is_invalid else "valid" for is_invalid in facts.invalid_parameters)
    return (
        facts.invalid_parameters == (True, False),
        f"the deleted one is {deleted}, the public one is {public}",
    )
