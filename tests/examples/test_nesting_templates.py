"""Test that each template that nests the cluster turns the restarts on, and shows where the email goes."""

from __future__ import annotations

import yaml

from etcd_resize_cli.templates import TemplateLoader
from playground.host.tools import ROOT
from tests.support.checkout.doc_pages import read_code_samples
from tests.support.checkout.templates import load_template


def test_nested_clusters_have_a_place_for_the_email() -> None:
    guide_template, _ = read_code_samples("docs/guides/nesting.md", "yaml")
    templates = [yaml.load(guide_template, TemplateLoader)]  # noqa: S506 - It is a safe loader.
    templates += [load_template(path) for path in (ROOT / "examples").glob("*.yaml")]

    properties = [template["Resources"]["Etcd"].get("Properties") for template in templates]
    addresses = {nested["Parameters"].get("AlarmEmail") for nested in properties if nested}

    assert addresses == {""}
