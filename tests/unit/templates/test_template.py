"""Test the invariants of the templates, such as that the function outlives its last Delete event."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Iterator
from typing import Any

import pytest

from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
)
from etcd_resize.cloudformation.request import parse_request
from etcd_resize.cloudformation.schemas import MAX_CLUSTER_SIZE, PROPERTY_DEFAULTS
from etcd_resize.engine.executor import MAX_ATTEMPTS
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance.instance_files import AGENT_PORT
from etcd_resize.maintenance.report.metrics import (
    ALWAYS_SENT_METRICS,
    LOWER_ALARM_THRESHOLDS,
    UPPER_ALARM_THRESHOLDS,
    build_metrics,
)
from etcd_resize.maintenance.report.results import Observations
from etcd_resize.maintenance.report.verdict import build_report
from etcd_resize.model.etcd_options import STACK_MANAGED_VARIABLES, fill_default_retention
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.probes.endpoints import VoterCheck
from etcd_resize.model.records import State
from etcd_resize.model.urls import METRICS_PORT, PEER_PORT
from etcd_resize.planning.maintenance.check_memory import NEW_STACK_MB
from etcd_resize_cli.templates import TemplateEvaluator
from playground.host.tools import ROOT
from tests.support.checkout.templates import load_template
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import DEFAULT_TUNING_VARIABLES, build_event
from tests.support.stacks.permissions import Call, Grant

PROVIDER_DEPENDENCIES = {
    "Provider": "the function itself",
    "ProviderRole": "what it may do",
    "ProviderLog": "where it says what it did",
    "ProviderSecurityGroup": "how it reaches members and AWS",
    "SharedEndpoint": "the way from the VPC to the bucket, for the last snapshot",
    "Snapshots": "the journal",
    "MemberSecurityGroup": "the rule that lets it in to the members",
    "MembersReachMembers": "the rule that keeps the quorum together while members leave",
}


TEMPLATE = load_template(ROOT / "template.yaml")
MEMBER_TEMPLATE = load_template(ROOT / "member.yaml")
WATCH_TEMPLATE = load_template(ROOT / "watch.yaml")
ALL_TEMPLATES = (TEMPLATE, MEMBER_TEMPLATE, WATCH_TEMPLATE)
RESOURCES: dict[str, Any] = {
    name: resource for template in ALL_TEMPLATES for name, resource in template["Resources"].items()
}
"""The resources of all templates, by logical ID."""


def find_references(value: Any, names: set[str]) -> Iterator[str]:
    """Yield the resources that a value refers to, in the way that CloudFormation detects them."""
    if isinstance(value, list):
        for child in value:
            yield from find_references(child, names)
    if not isinstance(value, dict):
        return
    for key, child in value.items():
        if key == "Ref" and child in names:
            yield child
        elif key == "Fn::GetAtt":
            yield child.partition(".")[0]
        elif key == "Fn::Sub":
            text = child if isinstance(child, str) else child[0]
            yield from (name for name in names if f"${{{name}}}" in text or f"${{{name}." in text)
        yield from find_references(child, names)


def find_dependencies(template: dict[str, Any], name: str) -> set[str]:
    """Return all resources that CloudFormation creates before the named resource and deletes after it."""
    resources = template["Resources"]
    names, pending = set(resources), [name]
    dependencies: set[str] = set()
    while pending:
        resource = resources[pending.pop()]
        explicit = resource.get("DependsOn", [])
        direct = {*find_references(resource.get("Properties", {}), names)}
        direct |= {explicit} if isinstance(explicit, str) else set(explicit)
        pending += direct - dependencies
        dependencies |= direct
    return dependencies


MEMBER_LOGICAL_IDS = [f"Member{number}" for number in range(1, MAX_CLUSTER_SIZE + 1)]


@pytest.mark.parametrize("resource", [*MEMBER_LOGICAL_IDS, "Cluster"])
def test_provider_dependencies_outlive_last_delete_event(resource: str) -> None:
    assert set(PROVIDER_DEPENDENCIES) <= find_dependencies(TEMPLATE, resource)


def test_role_outlives_network_interfaces_of_functions() -> None:
    """Otherwise, EC2 refuses to delete the functions' security group because it has a dependent object."""
    assert {"ProviderRole", "InterfacesPolicy"} <= find_dependencies(TEMPLATE, "ProviderSecurityGroup")
    assert "ProviderSecurityGroup" not in find_dependencies(TEMPLATE, "ProviderSecurityGroup")


def test_kms_key_is_created_after_role_has_propagated() -> None:
    """KMS may need time to see a new role: https://docs.aws.amazon.com/kms/latest/APIReference/API_CreateKey.html."""
    assert "Inside" in find_dependencies(TEMPLATE, "CertificatesKey")
    assert {"Inside", "CertificatesKey"} <= find_dependencies(TEMPLATE, "Provider"), "so nothing takes longer"


def test_key_of_the_snapshots_outlives_the_stack_and_allows_nobody_to_disable_it() -> None:
    key = TEMPLATE["Resources"]["SnapshotKey"]
    assert (key["DeletionPolicy"], key["UpdateReplacePolicy"]) == ("Retain", "Retain")
    assert not find_dependencies(TEMPLATE, "SnapshotKey") & TEMPLATE["Resources"].keys()

    actions = set(re.findall(r"kms:[\w*]+", str(key["Properties"]["KeyPolicy"])))
    assert "kms:PutKeyPolicy" in actions
    assert not [action for action in actions if re.search(r"\*|DisableKey$|ScheduleKeyDeletion", action)]


def test_no_policy_of_the_function_is_deleted_before_it() -> None:
    kinds = {name: resource["Type"] for name, resource in TEMPLATE["Resources"].items()}
    assert not set(kinds.values()) & {"AWS::IAM::Policy", "AWS::IAM::RolePolicy"}
    managed = {name for name, kind in kinds.items() if kind == "AWS::IAM::ManagedPolicy"}
    assert managed <= find_dependencies(TEMPLATE, "Provider")


def test_all_instances_boot_at_the_same_time_and_after_the_settings_were_checked() -> None:
    for member in MEMBER_LOGICAL_IDS:
        before = find_dependencies(TEMPLATE, member)
        assert "Settings" in before
        assert not before & {*MEMBER_LOGICAL_IDS, "Cluster"}


def test_cluster_resource_depends_on_all_members_and_has_no_dependents() -> None:
    assert set(MEMBER_LOGICAL_IDS) <= find_dependencies(TEMPLATE, "Cluster")
    assert not [name for name in TEMPLATE["Resources"] if "Cluster" in find_dependencies(TEMPLATE, name)]


def test_an_instance_is_deleted_before_its_address() -> None:
    interfaces = {"NetworkInterface", "GreenInterface"}
    assert find_dependencies(MEMBER_TEMPLATE, "Instance") == {
        "Member",
        "UserData1",
        "UserData2",
        "PublicAddress",
        *interfaces,
    }
    assert find_dependencies(MEMBER_TEMPLATE, "Member") == {"PublicAddress", *interfaces}, (
        "set before the launch"
    )


def test_member_interfaces_are_alike_and_blue_one_is_that_of_older_releases() -> None:
    blue, green = (MEMBER_TEMPLATE["Resources"][name] for name in ("NetworkInterface", "GreenInterface"))
    assert (blue.pop("Condition"), green.pop("Condition")) == ("Blue", "Green")
    assert blue == green
    assert MEMBER_TEMPLATE["Parameters"]["Colour"]["Default"] == "blue"


def test_blue_and_green_dns_records_differ_only_enough_to_coexist() -> None:
    blue, green = (json.dumps(MEMBER_TEMPLATE["Resources"][name]) for name in ("Names", "GreenNames"))
    for name, other in (
        ("BlueNames", "GreenNames"),
        ("-blue", "-green"),
        ('"NetworkInterface', '"GreenInterface'),
        ("0 1 23", "0 2 23"),
    ):
        assert name in blue
        blue = blue.replace(name, other)
    assert blue == green


def test_dns_records_depend_on_instance_and_hosted_zone() -> None:
    assert {"Instance", "NetworkInterface"} <= find_dependencies(MEMBER_TEMPLATE, "Names")
    assert "Instance" in find_dependencies(MEMBER_TEMPLATE, "GreenNames")
    assert all("HostedZone" in find_dependencies(TEMPLATE, member) for member in MEMBER_LOGICAL_IDS)


def test_instance_uses_no_parameter_that_resize_could_change() -> None:
    machine = MEMBER_TEMPLATE["Resources"]["Instance"]["Properties"]
    assert machine["ImageId"] == {"Fn::GetAtt": "Member.ImageId"}
    assert machine["InstanceType"] == {"Fn::GetAtt": "Member.InstanceType"}
    parts = [{"Fn::GetAtt": f"{name}.UserData"} for name in ("Member", "UserData1", "UserData2")]
    assert machine["UserData"] == {"Fn::Join": ["", parts]}
    parameters = set(MEMBER_TEMPLATE["Parameters"])
    used = {
        name: parameters.intersection(find_references(value, parameters)) for name, value in machine.items()
    }
    # CloudFormation updates these two properties without interrupting the instance.
    assert {name: refers for name, refers in used.items() if refers} == {
        "Tags": {"Provider"},
        "IamInstanceProfile": {"MachineInstanceProfile"},
    }


def test_an_instance_has_encrypted_volumes_imdsv2_only_and_no_way_in_for_ssh() -> None:
    machine = MEMBER_TEMPLATE["Resources"]["Instance"]["Properties"]
    assert machine["MetadataOptions"]["HttpTokens"] == {"Fn::GetAtt": "Member.HttpTokens"}
    # With a second hop, any container on the instance could read the secrets in its UserData.
    assert machine["MetadataOptions"]["HttpPutResponseHopLimit"] == 1
    assert all(volume["Ebs"]["Encrypted"] is True for volume in machine["BlockDeviceMappings"])
    assert "KeyName" not in machine
    opened = [
        rule.get("Fn::If", [None, rule])[1]
        for rule in TEMPLATE["Resources"]["MemberSecurityGroup"]["Properties"]["SecurityGroupIngress"]
    ]
    opened.append(TEMPLATE["Resources"]["MembersReachMembers"]["Properties"])
    assert all(rule["Description"] for rule in opened)
    talking = [rule for rule in opened if rule["FromPort"] == AGENT_PORT]
    assert [rule["SourceSecurityGroupId"] for rule in talking] == [{"Ref": "ProviderSecurityGroup"}]
    (metrics,) = [rule for rule in opened if rule["ToPort"] > PEER_PORT]
    assert metrics["FromPort"] == metrics["ToPort"] == METRICS_PORT
    assert_source_group(metrics, "PrometheusSecurityGroupId")
    assert all(AGENT_PORT <= rule["FromPort"] <= rule["ToPort"] for rule in opened)
    beyond_clients = [rule for rule in opened if rule["ToPort"] == PEER_PORT]
    existing, own = beyond_clients
    assert_source_group(existing, "ExistingSecurityGroupId")
    assert own["SourceSecurityGroupId"] == {"Ref": "MemberSecurityGroup"}


def assert_source_group(rule: dict[str, Any], parameter: str) -> None:
    """Assert that the rule allows only the security group in this parameter, with spaces stripped from its ID."""
    assert rule["SourceSecurityGroupId"] == {"Fn::Join": ["", {"Fn::Split": [" ", {"Ref": parameter}]}]}


def test_bucket_is_encrypted_versioned_private_and_retained() -> None:
    bucket = TEMPLATE["Resources"]["Snapshots"]
    assert bucket["DeletionPolicy"] == bucket["UpdateReplacePolicy"] == "Retain"
    assert bucket["Properties"]["VersioningConfiguration"] == {"Status": "Enabled"}
    assert bucket["Properties"]["BucketEncryption"]
    assert set(bucket["Properties"]["PublicAccessBlockConfiguration"].values()) == {True}


def test_snapshots_expire_after_retention_except_last_snapshot() -> None:
    rules = TEMPLATE["Resources"]["Snapshots"]["Properties"]["LifecycleConfiguration"]["Rules"]
    expiring = [rule for rule in rules if "ExpirationInDays" in rule]
    (rule,) = [rule for rule in expiring if "snapshots" in str(rule["Prefix"])]
    # This prefix excludes the last snapshot, whose name begins with "last".
    assert rule["Prefix"] == {"Fn::Sub": "${ClusterName}/snapshots/2"}
    assert rule["ExpirationInDays"] == {"Ref": "SnapshotRetentionDays"}
    assert rule["NoncurrentVersionExpiration"]


@pytest.mark.parametrize(
    ("key", "expected_rules"),
    [
        ("etcd/stacks/etcd/state.json", []),
        ("etcd/members/etcd-1@10.0.0.2.json", []),
        ("etcd/pki/authority", []),
        ("etcd/client/client.key", []),
        ("etcd/snapshots/last-20270101T000000Z.db", []),
        ("etcd/snapshots/20270101T000000Z.db", ["snapshots"]),
        ("etcd/restore/data.db", ["restored"]),
    ],
)
def test_no_lifecycle_rule_expires_the_objects_of_another_folder(key: str, expected_rules: list[str]) -> None:
    matching_rules = []
    for rule in TEMPLATE["Resources"]["Snapshots"]["Properties"]["LifecycleConfiguration"]["Rules"]:
        prefix = rule["Prefix"] if isinstance(rule["Prefix"], str) else rule["Prefix"]["Fn::Sub"]
        if any("Expiration" in name for name in rule) and key.startswith(
            prefix.replace("${ClusterName}", "etcd")
        ):
            matching_rules.append(rule["Id"])
    assert matching_rules == expected_rules


DIGEST = "5e" * 32


def is_accepted(parameter: str, value: str) -> bool:
    """Return whether CloudFormation accepts the value of a parameter. A pattern must match the whole value."""
    declared = TEMPLATE["Parameters"][parameter]
    allowed = declared.get("AllowedValues")
    return value in allowed if allowed else bool(re.fullmatch(declared["AllowedPattern"], value))


@pytest.mark.parametrize(
    ("parameter", "typed", "meant"),
    [
        ("ExistingEndpoints", "http://10.1.0.4:2379 , http://10.1.0.5:2379", "http://10.1.0.4:2379,http://10.1.0.5:2379"),
        ("ExistingEndpoints", "http://10.1.0.4:2379/,\nhttp://db-5:2379/\n", "http://10.1.0.4:2379,http://db-5:2379"),
        ("EtcdVersion", "v3.5.21", "3.5.21"),
        ("EtcdVersion", f" 3.5.21#sha256={DIGEST.upper()}\n", f"3.5.21#sha256={DIGEST}"),
        ("EtcdRelease", f"https://a.example/etcd.tgz#sha256={DIGEST.upper()}", f"https://a.example/etcd.tgz#sha256={DIGEST}"),
        ("EtcdImage", f"a.example:5000/etcd:v3@sha256:{DIGEST.upper()} ", f"a.example:5000/etcd:v3@sha256:{DIGEST}"),
        ("EtcdImage", f" docker://a.example/etcd@sha256:{DIGEST}", f"a.example/etcd@sha256:{DIGEST}"),
        ("Domain", "Shop.Internal.", "shop.internal"),
        ("TlsAuthorities", "1, 2", "1,2"),
        ("BaseUserData", "I2Nsb3VkL\nWNvbm Zp\r\nZwo=\n", "I2Nsb3VkLWNvbmZpZwo="),
        ("InstanceType", "m7g.large ", "m7g.large"),
        ("AutoCompactionRetention", " 30m", "30m"),
        ("ProtectMachines", "False", "false"),
    ],
)  # fmt: skip
def test_unambiguous_values_are_accepted(parameter: str, typed: str, meant: str) -> None:
    assert is_accepted(parameter, typed)
    assert is_accepted(parameter, meant)
    read, expected = (
        parse_request(
            build_event("Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS | {parameter: value})
        ).properties
        for value in (typed, meant)
    )
    assert read == expected


@pytest.mark.parametrize(
    ("parameter", "typed"),
    [
        ("ExistingEndpoints", "http://10.1.0.4"),
        ("ExistingEndpoints", "http://10.1.0.4:2379,"),  # sam drops what follows a space
        ("EtcdVersion", "3.5"),
        ("EtcdVersion", "latest"),
        ("RestoreFrom", "https://a.s3.amazonaws.com/b.db"),
        ("MachineInstanceProfile", "arn:aws:iam::123456789012:instance-profile/shop"),
        ("ClientCidr", " "),
        ("ClientCidr", "10.1.0.0 /16"),
        ("ClientCidr", "10.1.0.0/16,10.2.0.0/16"),
        # the template uses these directly, so the function cannot correct them
        ("Domain", "shop.internal "),
        ("EtcdPasswordSecret", "shop/etcd "),
        ("ExistingTlsBucketKey", "s3://a-bucket/key"),
        ("HostedZoneId", "Z0123456789ABC "),
        ("Members", "blue, blue, blue, blue, blue, blue, blue"),
        ("Members", "green,blue"),
        ("Members", ",".join(["green"] * 8)),
        ("AutomaticReplacement", "green"),
        ("RestoreFrom", "s3://a-bucket/b.db "),
        ("SnapshotRate", "rate(1 hour) "),
    ],
)
def test_ambiguous_or_harmful_values_are_refused_by_template(parameter: str, typed: str) -> None:
    assert not is_accepted(parameter, typed)


def test_constraint_descriptions_have_valid_example() -> None:
    patterns = {
        name: parameter for name, parameter in TEMPLATE["Parameters"].items() if "AllowedPattern" in parameter
    }
    assert len(patterns) > 20
    for name, parameter in patterns.items():
        description = parameter["ConstraintDescription"]
        assert description.startswith("must be "), name
        examples = re.findall(r"\blike ((?:rate\()?[^ ]+(?: hour\))?)", description)
        examples = [example.rstrip(",.").replace("<64", DIGEST) for example in examples]
        assert examples, name
        assert all(is_accepted(name, example) for example in examples), (name, examples)


@pytest.mark.parametrize(
    "rate",
    ["", "off", "rate(5 minutes)", "rate(1 day)", "cron(0 3 * * ? *)", "cron(0/15 8-17 ? * MON-FRI *)"],
)
def test_valid_schedule_is_accepted(rate: str) -> None:
    assert is_accepted("SnapshotRate", rate)


@pytest.mark.parametrize(
    "rate",
    [
        *("hourly", "rate(0 hours)", "rate(1 hours)", "rate(5 hour)", "cron()"),
        *("cron(0 3 * * * *)", "cron(0 3 ? * ? *)", "cron(0 3 * * ?)"),
    ],
)
def test_invalid_schedule_is_refused_by_template(rate: str) -> None:
    """EventBridge would also refuse the schedule, but only after the whole cluster has been created."""
    assert not is_accepted("SnapshotRate", rate)


def collect_roles() -> dict[str, Any]:
    """Return the properties of every IAM role in the templates, keyed by logical ID."""
    return {
        name: resource["Properties"]
        for name, resource in RESOURCES.items()
        if resource["Type"] == "AWS::IAM::Role"
    }


def test_each_function_has_own_role_and_instances_have_none_by_default() -> None:
    functions = [
        resource["Properties"]
        for resource in RESOURCES.values()
        if resource["Type"] == "AWS::Serverless::Function"
    ]
    attached = [function["Role"]["Fn::GetAtt"].partition(".")[0] for function in functions]
    assert sorted(attached) == sorted(collect_roles())
    assert MEMBER_TEMPLATE["Resources"]["Instance"]["Properties"]["IamInstanceProfile"] == {
        "Fn::If": ["HasInstanceProfile", {"Ref": "MachineInstanceProfile"}, {"Ref": "AWS::NoValue"}]
    }
    for template in (TEMPLATE, MEMBER_TEMPLATE):
        assert template["Parameters"]["MachineInstanceProfile"]["Default"] == ""


def test_the_password_is_in_no_template_and_only_the_functions_may_read_it() -> None:
    for template in ALL_TEMPLATES:
        assert "resolve:" not in str(template)
    assert "Password" not in str(MEMBER_TEMPLATE)
    (statement,) = TEMPLATE["Resources"]["EtcdPasswordPolicy"]["Properties"]["PolicyDocument"]["Statement"]
    assert statement["Action"] == "secretsmanager:GetSecretValue"
    assert "EtcdPasswordSecret" in str(statement["Resource"])
    assert all("secretsmanager" not in str(role["Policies"]) for role in collect_roles().values())


def test_functions_cannot_read_secret_with_same_prefix() -> None:
    (statement,) = TEMPLATE["Resources"]["EtcdPasswordPolicy"]["Properties"]["PolicyDocument"]["Statement"]
    by_name, _ = statement["Resource"]["Fn::If"][2]["Fn::Sub"]
    grant = Grant(statement["Action"], by_name.replace("${Name}", "etcd"))
    secrets = grant.resource.rpartition(":")[0]
    read = {
        name: grant.covers(Call(grant.action, f"{secrets}:{name}-a1B2c3", {}))
        for name in ("etcd", "etcd-prod")
    }
    assert read == {"etcd": True, "etcd-prod": False}


def test_secret_name_is_valid_in_secrets_manager() -> None:
    pattern = TEMPLATE["Parameters"]["EtcdPasswordSecret"]["AllowedPattern"]
    for name in ("", "etcd/root", "etcd/root:SecretString:password", "etcd:SecretString:password:AWSCURRENT",
                 "arn:aws:secretsmanager:eu-west-1:000000000000:secret:etcd/root-a1B2c3:SecretString:key"):  # fmt: skip
        assert re.fullmatch(pattern, name), name
    for name in ("a}}{{resolve:ssm:b", "a}", "{a", "a b", "${a}", "a\n"):
        assert not re.fullmatch(pattern, name), name


SHARED_POLICIES = [
    {"Ref": "InterfacesPolicy"},
    {"Fn::If": ["HasEtcdPassword", {"Ref": "EtcdPasswordPolicy"}, {"Ref": "AWS::NoValue"}]},
]


def test_each_role_has_boundary_and_shared_policies() -> None:
    for name, role in collect_roles().items():
        assert role["PermissionsBoundary"] == {
            "Fn::If": ["HasPermissionsBoundary", {"Ref": "PermissionsBoundary"}, {"Ref": "AWS::NoValue"}]
        }
        # SnapshotCheck never calls etcd, and the proxy function receives the password from its callers.
        exceptions = {"CheckRole": [], "InsideRole": SHARED_POLICIES[:1]}
        exceptions |= {"NetworkRole": [], "ProviderRole": SHARED_POLICIES}
        assert role.get("ManagedPolicyArns", []) == exceptions.get(name, SHARED_POLICIES[1:])


def test_everything_that_launches_or_changes_a_member_waits_for_the_settings() -> None:
    """Otherwise, an update that skips a release could change it before ``Settings`` refuses."""
    for name in ("NetworkDefaults", "Cluster", "Watch", *(f"Member{number}" for number in range(1, 8))):
        assert "Settings" in find_dependencies(TEMPLATE, name)


def test_deletion_of_the_alarms_waits_for_no_resource() -> None:
    """A deletion stops the members to save their last writes, which would fire any alarm that still exists."""
    assert [name for name in TEMPLATE["Resources"] if "Watch" in find_dependencies(TEMPLATE, name)] == []


def test_logical_id_of_a_role_of_release_0_2_has_another_type() -> None:
    """CloudFormation therefore refuses a direct update from the releases that have no ``Settings``."""
    assert TEMPLATE["Resources"]["HealthRole"] == {"Type": "AWS::CloudFormation::WaitConditionHandle"}


def test_function_code_cannot_change_network_interfaces() -> None:
    policy = RESOURCES["InterfacesPolicy"]["Properties"]["PolicyDocument"]["Statement"]
    allowed = [
        action for statement in policy if statement["Effect"] == "Allow" for action in statement["Action"]
    ]
    (denial,) = [statement for statement in policy if statement["Effect"] == "Deny"]
    assert sorted(allowed) == sorted(denial["Action"])
    (sources,) = denial["Condition"]["ArnEquals"].values()
    functions = [
        resource["Properties"]
        for resource in RESOURCES.values()
        if resource["Type"] == "AWS::Serverless::Function" and "VpcConfig" in resource["Properties"]
    ]
    assert sorted(source["Fn::Sub"].rpartition("}")[2] for source in sources) == sorted(
        function["FunctionName"]["Fn::Sub"].rpartition("}")[2] for function in functions
    )


def test_every_suppressed_check_has_its_reason() -> None:
    common = dict(re.findall(r"^# (CKV_\w+): (.*)", (ROOT / "template.yaml").read_text(), re.MULTILINE))
    for resource in [
        definition for template in ALL_TEMPLATES for definition in template["Resources"].values()
    ]:
        for skipped in resource.get("Metadata", {}).get("checkov", {}).get("skip", []):
            assert len((skipped.get("comment") or common[skipped["id"]]).split()) > 5, skipped["id"]


def test_exactly_the_functions_outside_the_vpc_suppress_its_check() -> None:
    """An empty VpcConfig passes checkov's check, so a report would show the function as inside the VPC."""
    for template in ALL_TEMPLATES:
        for name, resource in template["Resources"].items():
            if resource["Type"].endswith("::Function"):
                is_outside = not resource["Properties"].get("VpcConfig", {}).get("SubnetIds")
                assert ({"id": "CKV_AWS_117"} in resource["Metadata"]["checkov"]["skip"]) == is_outside, name


def test_every_parameter_is_described_and_grouped() -> None:
    for template in ALL_TEMPLATES:
        assert all(parameter.get("Description") for parameter in template["Parameters"].values())
    groups = TEMPLATE["Metadata"]["AWS::CloudFormation::Interface"]["ParameterGroups"]
    grouped = [name for group in groups for name in group["Parameters"]]
    assert sorted(grouped) == sorted(TEMPLATE["Parameters"])


def test_each_parameter_has_an_effect() -> None:
    parameters = set(TEMPLATE["Parameters"])
    used = {*find_references([TEMPLATE[part] for part in ("Conditions", "Resources", "Outputs")], parameters)}
    assert parameters - used == {"ManagedBy"}, "only the command reads it"


def test_nested_stacks_get_all_required_and_no_unknown_parameters() -> None:
    watched = TEMPLATE["Resources"]["Watch"]["Properties"]["Parameters"]
    assert watched.keys() == WATCH_TEMPLATE["Parameters"].keys()
    required = {
        name for name, parameter in MEMBER_TEMPLATE["Parameters"].items() if "Default" not in parameter
    }
    for name in MEMBER_LOGICAL_IDS:
        passed = set(TEMPLATE["Resources"][name]["Properties"]["Parameters"])
        assert required <= passed <= set(MEMBER_TEMPLATE["Parameters"])


def test_the_custom_resources_have_exactly_the_properties_that_are_validated() -> None:
    for template, kinds in (
        (MEMBER_TEMPLATE, [MEMBER_RESOURCE_TYPE]),
        (TEMPLATE, [SETTINGS_RESOURCE_TYPE, CLUSTER_RESOURCE_TYPE]),
    ):
        for kind in kinds:
            resource = next(
                resource for resource in template["Resources"].values() if resource["Type"] == kind
            )
            with pytest.raises(InvalidRequest) as caught:
                parse_request(build_event("Create", kind, dict.fromkeys(resource["Properties"], "\0")))
            assert "missing" not in str(caught.value)
            assert "unknown" not in str(caught.value)


def test_function_accepts_defaults_and_bounds_of_etcd_parameters() -> None:
    bounds = {name: TEMPLATE["Parameters"][name] for name in STACK_MANAGED_VARIABLES}
    defaults = fill_default_retention({name: str(parameter["Default"]) for name, parameter in bounds.items()})
    assert {STACK_MANAGED_VARIABLES[name]: value for name, value in defaults.items()} == dict(
        DEFAULT_TUNING_VARIABLES
    )
    heartbeat, election = bounds["HeartbeatMilliseconds"], bounds["ElectionMilliseconds"]
    for least in ("MinValue", "MaxValue"):
        values = {
            "HeartbeatMilliseconds": str(heartbeat[least]),
            "ElectionMilliseconds": str(election[least]),
            "QuotaBackendBytes": str(bounds["QuotaBackendBytes"][least]),
        }
        parse_request(build_event("Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS | values))
    pattern = bounds["AutoCompactionRetention"]["AllowedPattern"]
    assert all(re.fullmatch(pattern, value) for value in ("", "0", "1h", "30m", "10000"))
    assert not any(re.fullmatch(pattern, value) for value in ("1d", "1.5h", "-1", "01h"))


def test_function_times_out_before_cloudformation_does() -> None:
    timeout, network = (
        TEMPLATE["Resources"][name]["Properties"]["Timeout"] for name in ("Provider", "NetworkProvider")
    )
    for template in (TEMPLATE, MEMBER_TEMPLATE):
        for resource in template["Resources"].values():
            # Lambda retries after one minute, and again after two more.
            if resource["Type"] == CLUSTER_RESOURCE_TYPE:
                total_seconds = MAX_ATTEMPTS * timeout + 60 + 120
                assert total_seconds < resource["Properties"]["ServiceTimeout"] <= 3600
            elif resource["Type"].startswith("Custom::"):
                function_timeout = (
                    network if "NetworkProvider" in str(resource["Properties"]["ServiceToken"]) else timeout
                )
                assert function_timeout < resource["Properties"]["ServiceTimeout"] <= function_timeout + 60
    invocation = TEMPLATE["Resources"]["Provider"]["Properties"]["EventInvokeConfig"]
    assert invocation["MaximumRetryAttempts"] == MAX_ATTEMPTS - 1


def collect_alarms() -> dict[str, Any]:
    """Return the properties of every alarm, keyed by logical ID."""
    return {
        name: resource["Properties"]
        for name, resource in RESOURCES.items()
        if resource["Type"] == "AWS::CloudWatch::Alarm"
    }


def collect_metric_names() -> tuple[set[str], set[str]]:
    """Return the names of all metrics that a report can contain: those of the cluster, and those of a member."""
    healthy = Health(serving=True, reachable=True, leader=1, read_seconds=0.001)
    member = Member(1, "m1", ("https://10.0.0.1:2380",), ("https://10.0.0.1:2379",), health=healthy)
    view = ClusterView(1, (member,), has_quorum=True)
    observed = Observations(
        "c",
        100.0,
        State(reconciled_member_lists=(("m1@10.0.0.1/i-1",),)),
        view,
        voter_tests={1: VoterCheck(1, 0.001)},
        snapshot_at=1.0,
        max_snapshot_age=2.0,
        certificate_expiry=200.0,
    )
    metrics = build_metrics(build_report(observed))
    cluster = {metric.name for metric in metrics if not metric.member}
    return cluster, {metric.name for metric in metrics if metric.member}


def test_every_alarm_watches_existing_metric() -> None:
    filtered = RESOURCES["FailedSteps"]["Properties"]["MetricTransformations"][0]
    for name, alarm in collect_alarms().items():
        if alarm["Namespace"] == "AWS/Lambda":
            assert alarm["MetricName"] in {"Errors", "AsyncEventsDropped"}, name
        elif isinstance(alarm["MetricName"], dict):
            assert alarm["MetricName"] == filtered["MetricName"], name
            assert "Dimensions" not in alarm, name
        else:
            assert alarm["MetricName"] in collect_metric_names()[0], name
            assert alarm["Dimensions"] == [{"Name": "Stack", "Value": {"Ref": "Stack"}}], name


def test_metric_thresholds_match_alarms_and_missing_data_is_not_breaching() -> None:
    thresholds: dict[str, dict[str, Any]] = {
        "GreaterThanThreshold": {**UPPER_ALARM_THRESHOLDS},
        "LessThanThreshold": {**LOWER_ALARM_THRESHOLDS},
    }
    watched = [alarm for alarm in collect_alarms().values() if "Stack" in str(alarm.get("Dimensions"))]
    for alarm in watched:
        can_end = alarm["TreatMissingData"] == "notBreaching" or alarm["MetricName"] in ALWAYS_SENT_METRICS
        assert can_end, f"the alarm on {alarm['MetricName']} never gets a value that ends it"
        if alarm["MetricName"] != "HasLeader":
            assert thresholds[alarm["ComparisonOperator"]][alarm["MetricName"]] == alarm["Threshold"]
            # An update interrupts the check of the names, and must not end its alarm.
            assert alarm["TreatMissingData"] == (
                "ignore" if alarm["MetricName"] == "DnsFailed" else "notBreaching"
            )
    assert {alarm["MetricName"] for alarm in watched} == {
        *ALWAYS_SENT_METRICS,
        *UPPER_ALARM_THRESHOLDS,
        *LOWER_ALARM_THRESHOLDS,
    }


def test_every_function_s_errors_have_an_alarm() -> None:
    watched = {
        dimension["Value"]["Ref"]
        for alarm in collect_alarms().values()
        if alarm["Namespace"] == "AWS/Lambda"
        for dimension in alarm["Dimensions"]
    }
    functions = {
        name for name, resource in RESOURCES.items() if resource["Type"] == "AWS::Serverless::Function"
    }
    # The health report warns if SnapshotCheck fails or does not finish. A failure of the proxy function also fails
    # its caller. The stack's events show the failures of NetworkProvider.
    assert watched == functions - {"Inside", "NetworkProvider", "SnapshotCheck"}


def test_every_alarm_notifies_topic_and_is_documented() -> None:
    topic = {"Fn::If": ["HasAlarmTopic", {"Ref": "AlarmTopicArns"}, {"Ref": "AWS::NoValue"}]}
    page = (ROOT / "docs/incidents/README.md").read_text()
    for name, alarm in collect_alarms().items():
        assert alarm["AlarmActions"] == topic
        (row,) = re.findall(rf"^\| `{name}` \|.*", page, re.MULTILINE)
        named_pages = re.findall(
            r"etcd-resize help docs/incidents/(\S+\.md)", alarm["AlarmDescription"]["Fn::Sub"]
        )
        assert named_pages, name
        assert {*named_pages} == {*re.findall(r"\]\(([^)#]+)", row)}, name


@pytest.mark.parametrize("own_topic", ["", "arn:pager"])
def test_only_the_users_own_topic_gets_the_ok_after_a_single_event(own_topic: str) -> None:
    values = {"AlarmEmail": "on-call@example.com", "AlarmTopicArn": own_topic, "EtcdEmailTopic": "arn:email"}
    passed = TEMPLATE["Resources"]["Watch"]["Properties"]["Parameters"]
    all_topics, passed_topic = (
        TemplateEvaluator(TEMPLATE, values).evaluate(passed[name])
        for name in ("AlarmTopicArns", "OwnTopicArn")
    )
    watch_values = {"AlarmTopicArns": all_topics.split(","), "OwnTopicArn": passed_topic, "AWS::NoValue": []}
    evaluator = TemplateEvaluator(WATCH_TEMPLATE, watch_values)
    recipients = {
        name: evaluator.evaluate(alarm["OKActions"]) or [] for name, alarm in collect_alarms().items()
    }

    assert {name for name, topics in recipients.items() if "arn:email" not in topics} == {
        "AutomaticRestartAlarm",
        "FailedResizeAlarm",
        "MaintenanceErrorsAlarm",
        "ProviderErrorsAlarm",
    }
    assert all(("arn:pager" in topics) == bool(own_topic) for topics in recipients.values())


def test_health_function_may_create_grants_only_through_ec2_and_only_for_restarts() -> None:
    policies = RESOURCES["HealthRole"]["Properties"]["Policies"]
    (policy,) = (policy for policy in policies if "kms:CreateGrant" in str(policy))
    condition, granted, _ = policy["Fn::If"]
    (statement,) = (entry for entry in granted["PolicyDocument"]["Statement"] if "kms:" in str(entry))

    assert condition == "Restarts"
    assert statement["Action"] == "kms:CreateGrant"
    assert statement["Condition"] == {"StringLike": {"kms:ViaService": "ec2.*"}}


def test_dashboard_shows_only_existing_metrics() -> None:
    body = RESOURCES["Dashboard"]["Properties"]["DashboardBody"]["Fn::Sub"]
    cluster, member = collect_metric_names()
    for widget in json.loads(body)["widgets"]:
        for metric in widget["properties"]["metrics"]:
            if isinstance(metric[0], str):
                assert metric[1] in cluster
            else:
                (shown,) = re.findall(r'MetricName="(\w+)"', metric[0]["expression"])
                assert shown in member


def test_application_repository_metadata_is_valid() -> None:
    application = TEMPLATE["Metadata"]["AWS::ServerlessRepo::Application"]
    assert re.fullmatch(r"[a-zA-Z0-9-]{1,140}", application["Name"])
    assert 0 < len(application["Description"]) <= 256
    assert re.fullmatch(r"[a-z0-9](([a-z0-9]|-(?!-))*[a-z0-9])?", application["Author"])
    assert all(re.fullmatch(r"[a-zA-Z0-9+\-_:/@]{1,127}", label) for label in application["Labels"])
    assert all((ROOT / application[name]).is_file() for name in ("LicenseUrl", "ReadmeUrl"))
    assert application["SpdxLicenseId"] == "Apache-2.0"
    assert "Apache License" in (ROOT / application["LicenseUrl"]).read_text()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert application["SemanticVersion"] == project["version"]
    newest_heading = re.findall(r"^## \[(.+?)\]", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    assert newest_heading in {"Unreleased", application["SemanticVersion"]}


def test_example_of_one_more_member_has_all_required_settings_and_this_release() -> None:
    example = load_template(ROOT / "examples/one-more-member.yaml")["Resources"]["Settings"]["Properties"]
    properties = TEMPLATE["Resources"]["Settings"]["Properties"]
    assert properties.keys() - PROPERTY_DEFAULTS.keys() <= example.keys() <= properties.keys()
    assert example["Release"] == properties["Release"]


def test_export_prevents_deleting_stack_whose_function_is_shared() -> None:
    """The deletion would remove the function even if the cluster refuses, and neither stack could then be deleted."""
    output, function = TEMPLATE["Outputs"]["Provider"], TEMPLATE["Resources"]["Provider"]["Properties"]
    assert output["Export"]["Name"] == function["FunctionName"], "the example takes the name from the ARN"
    example = load_template(ROOT / "examples/one-more-member.yaml")["Resources"]["Cluster"]["Properties"]
    name = {"Fn::Select": [6, {"Fn::Split": [":", {"Ref": "Provider"}]}]}
    assert example["ServiceToken"] == {"Fn::ImportValue": name}


def test_every_function_of_a_new_stack_fits_the_memory_limit_of_a_new_account() -> None:
    default = RESOURCES["NetworkDefaults"]["Properties"]["NewSnapshotCheckMemory"]
    assert default == NEW_STACK_MB == int(TEMPLATE["Parameters"]["ProxyMemory"]["Default"]) == 512
    for path in (*ROOT.glob("*.yaml"), *ROOT.glob("examples/*.yaml")):
        for name, resource in load_template(path)["Resources"].items():
            if resource["Type"].endswith("::Function"):
                memory = resource["Properties"]["MemorySize"]
                assert memory in ({"Ref": "CheckMemory"}, {"Ref": "ProxyMemory"}) or memory <= default, (
                    f"{name} in {path.name}"
                )
                assert "ReservedConcurrentExecutions" not in resource["Properties"]


@pytest.mark.parametrize("name", ["SnapshotCheckMemory", "ProxyMemory"])
def test_memory_parameter_accepts_exactly_the_sizes_from_512_to_lambda_s_limit(name: str) -> None:
    pattern = re.compile(TEMPLATE["Parameters"][name]["AllowedPattern"])
    assert [size for size in range(20000) if pattern.fullmatch(str(size))] == [*range(512, 10241)]


@pytest.mark.parametrize("name", ["ProviderSecurityGroup", "MemberSecurityGroup", "SharedEndpoint", "Inside"])
def test_another_vpc_is_refused_before_anything_moves_there(name: str) -> None:
    assert "VpcGuard" in find_dependencies(TEMPLATE, name)


@pytest.mark.parametrize(
    ("line", "matches"),
    [
        ("REPORT RequestId: 1\tDuration: 900000.00 ms\tStatus: timeout", True),
        ("REPORT RequestId: 1\tDuration: 9.00 ms\tStatus: error\tError Type: Runtime.OutOfMemory", True),
        ("2026-01-01T00:00:00.000Z 1 Task timed out after 900.10 seconds", True),
        ("RequestId: 1 Error: Runtime exited with error: signal: killed", True),
        ("REPORT RequestId: 1\tDuration: 9.00 ms\tMax Memory Used: 90 MB", False),
    ],
)
def test_the_alarm_counts_invocations_that_lambda_has_ended(line: str, *, matches: bool) -> None:
    pattern = load_template(ROOT / "watch.yaml")["Resources"]["FailedSteps"]["Properties"]["FilterPattern"]
    terms = re.findall(r'\?"([^"]+)"', pattern)
    assert any(term in line for term in terms) == matches


@pytest.mark.parametrize("subnet_count", range(1, MAX_CLUSTER_SIZE + 1))
def test_members_take_the_subnets_in_turn(subnet_count: int) -> None:
    subnets = [f"subnet-{number}" for number in range(subnet_count)]
    values: dict[str, Any] = {"SubnetIds": subnets}
    evaluator = TemplateEvaluator(TEMPLATE, values)

    for index in range(MAX_CLUSTER_SIZE):
        parameters = RESOURCES[f"Member{index + 1}"]["Properties"]["Parameters"]
        assert evaluator.evaluate(parameters["SubnetId"]) == subnets[index % subnet_count]
