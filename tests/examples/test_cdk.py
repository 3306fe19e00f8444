"""Synthesize examples/cdk, and the guide's app in TypeScript, with the real aws-cdk-lib.

tests/stack/deployment/test_nesting.py deploys the former.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from playground.host import tools
from tests.support.checkout.doc_pages import read_code_samples
from tests.support.checkout.templates import load_template
from tests.support.processes.cdk import EXAMPLE_DIR, build_cdk_variables, require_cdk_tool

pytestmark = pytest.mark.ci

Apps = dict[str, dict[str, Any]]
TEMPLATE_URL = "https://s3.us-east-1.amazonaws.com/my-bucket/template.yaml"
APP_VARIABLES = {
    "CDK_CONTEXT_JSON": json.dumps({"etcdTemplateUrl": TEMPLATE_URL}),
    "CDK_DEFAULT_ACCOUNT": "123456789012",
    "CDK_DEFAULT_REGION": "us-east-1",
}
"""The variables that the command cdk passes to an app."""


@pytest.fixture(scope="module")
def apps(tmp_path_factory: pytest.TempPathFactory) -> Apps:
    """Return the templates or the refusal of each variant in synthesize_cdk_apps.py."""
    folder = tmp_path_factory.mktemp("cdk")
    variables = {**APP_VARIABLES, "PYTHONPATH": str(EXAMPLE_DIR), "TMPDIR": str(folder)}
    printed = subprocess.check_output(
        [require_cdk_tool(tools.find_cdk_python), Path(__file__).with_name("synthesize_cdk_apps.py")],
        env={**os.environ, **build_cdk_variables(folder), **variables},
        cwd=folder,
    )
    return dict(json.loads(printed))


def get_cluster_parameters(app: dict[str, Any]) -> dict[str, Any]:
    (template,) = app.values()
    return dict(template["Resources"]["Etcd"]["Properties"]["Parameters"])


def test_example_nests_the_release_with_a_fixed_domain(apps: Apps) -> None:
    nested = apps["example"]["Platform"]["Resources"]["Etcd"]
    parameters = nested["Properties"]["Parameters"]

    assert (nested["Type"], nested["Properties"]["TemplateURL"]) == (
        "AWS::CloudFormation::Stack",
        TEMPLATE_URL,
    )
    assert (parameters["ClusterSize"], parameters["Domain"]) == ("3", "etcd.platform.internal")
    assert parameters.keys() <= load_template(tools.ROOT / "template.yaml")["Parameters"].keys()


def test_example_has_a_place_for_the_email(apps: Apps) -> None:
    parameters = get_cluster_parameters(apps["example"])

    assert parameters["AlarmEmail"] == ""


def test_app_in_typescript_compiles_and_synthesizes_the_same_stack(apps: Apps, tmp_path: Path) -> None:
    modules = require_cdk_tool(tools.find_cdk_node_modules)
    (source,) = read_code_samples("docs/guides/nesting.md", "typescript")
    (tmp_path / "app.ts").write_text(source, encoding="utf-8")
    (tmp_path / "node_modules").symlink_to(modules)
    variables = {**os.environ, **build_cdk_variables(tmp_path), **APP_VARIABLES, "CDK_OUTDIR": "cdk.out"}

    options = ("--strict", "--skipLibCheck", "--target", "es2022", "--module", "nodenext")
    subprocess.run([modules / ".bin/tsc", *options, "app.ts"], cwd=tmp_path, check=True)
    subprocess.run(["node", "app.js"], cwd=tmp_path, env=variables, check=True)

    template = json.loads((tmp_path / "cdk.out/Platform.template.json").read_text(encoding="utf-8"))
    assert template == apps["example"]["Platform"]


def test_both_languages_lock_the_same_library() -> None:
    package = json.loads(
        (tools.ROOT / "requirements/cdk-typescript/package.json").read_text(encoding="utf-8")
    )
    requirements = (EXAMPLE_DIR / "requirements.txt").read_text(encoding="utf-8").split()

    assert f"aws-cdk-lib=={package['dependencies']['aws-cdk-lib']}" in requirements


def test_cluster_is_deleted_before_the_routes(apps: Apps) -> None:
    resources = apps["example"]["Platform"]["Resources"]
    associations = {name for name, resource in resources.items() if resource["Type"].endswith("Association")}

    assert len(associations) == 3
    assert associations <= set(resources["Etcd"]["DependsOn"])


def test_logical_id_does_not_depend_on_the_path_of_the_construct(apps: Apps) -> None:
    resources = apps["moved"]["Platform"]["Resources"]

    assert [name for name, resource in resources.items() if resource["Type"].endswith("::Stack")] == ["Etcd"]


@pytest.mark.parametrize(("variant", "scheme"), [("shared endpoint", "https"), ("without TLS", "http")])
def test_another_stack_uses_the_endpoint_without_an_export(apps: Apps, variant: str, scheme: str) -> None:
    assert apps[variant]["Other"]["Outputs"]["Endpoint"]["Value"] == f"{scheme}://etcd.internal:2379"
    assert "Outputs" not in apps[variant]["Platform"]


def test_members_get_one_subnet_in_each_zone(apps: Apps) -> None:
    resources = apps["two subnets per zone"]["Platform"]["Resources"]
    _, parts = get_cluster_parameters(apps["two subnets per zone"])["SubnetIds"]["Fn::Join"]
    zones = [resources[part["Ref"]]["Properties"]["AvailabilityZone"] for part in parts if part != ","]

    assert len(zones) == len(set(zones)) == 3


def test_route_table_that_existing_subnets_share_is_named_once(apps: Apps) -> None:
    parameters = get_cluster_parameters(apps["shared route table"])

    assert parameters["SubnetIds"] == "subnet-1,subnet-2,subnet-3"
    assert parameters["RouteTableIds"] == "rtb-1"


@pytest.mark.parametrize("variant", ["pending lookup", "one member in one zone", "longest name"])
def test_app_within_the_limits_is_synthesized(apps: Apps, variant: str) -> None:
    assert apps[variant].get("refusal") is None
    assert get_cluster_parameters(apps[variant])["Domain"] == "etcd.internal"


@pytest.mark.parametrize(
    ("variant", "remedy"),
    [
        ("no environment", "env has an account and a region"),
        ("two zones", "max_azs=3"),
        ("long name", "a stack with a shorter name"),
        ("long logical ID", "a shorter logical_id"),
        ("nested stack", "into a top-level Stack"),
        ("unknown route tables", "with their route table IDs"),
        ("no domain", "like etcd.internal"),
        ("repeated parameter", "Remove Domain from parameters"),
    ],
)
def test_refusal_says_what_to_change(apps: Apps, variant: str, remedy: str) -> None:
    assert remedy in apps[variant]["refusal"]
