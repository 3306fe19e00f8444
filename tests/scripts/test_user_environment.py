"""Check that the settings in a user's shell and home do not reach the tests."""

import os
import subprocess
import sys

import boto3
from rich.console import Console

from playground.host.tools import ROOT


def test_programs_run_with_their_default_settings():
    session = boto3.Session()
    assert (session.available_profiles, session.region_name) == ([], None)
    assert not [name for name in os.environ if name.startswith("ETCDCTL_")]
    assert not Console().is_terminal
    assert not Console(force_terminal=True).is_dumb_terminal


def test_settings_of_the_user_are_hidden(tmp_path):
    (tmp_path / "credentials").write_text("[work]\naws_access_key_id = a\naws_secret_access_key = b\n")
    user_settings = {
        "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"),
        "AWS_PROFILE": "work",
        "AWS_DEFAULT_REGION": "eu-west-1",
        "ETCDCTL_ENDPOINTS": "https://127.0.0.1:1",
        "FORCE_COLOR": "1",
        "TERM": "dumb",
    }
    test = f"{__file__}::{test_programs_run_with_their_default_settings.__name__}"
    subprocess.run(
        [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'inner'}", test],
        env=os.environ | user_settings,
        cwd=ROOT,
        check=True,
    )
