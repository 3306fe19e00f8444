"""Check that the settings in a user's shell and home reach neither the tests nor the playground."""

import os
import subprocess
import sys
from pathlib import Path

import boto3
import pytest
from rich.console import Console

from playground.client import account
from playground.client.local import Playground
from playground.host.tools import ROOT


def test_programs_run_with_their_default_settings() -> None:
    session = boto3.Session()
    assert (session.available_profiles, session.region_name) == ([], None)
    assert not [name for name in os.environ if name.startswith("ETCDCTL_")]
    assert "PYTHONUNBUFFERED" not in os.environ
    assert not Console().is_terminal
    assert not Console(force_terminal=True).is_dumb_terminal


def test_settings_of_the_user_are_hidden(tmp_path: Path) -> None:
    (tmp_path / "credentials").write_text("[work]\naws_access_key_id = a\naws_secret_access_key = b\n")
    user_settings = {
        "AWS_SHARED_CREDENTIALS_FILE": str(tmp_path / "credentials"),
        "AWS_PROFILE": "work",
        "AWS_DEFAULT_REGION": "eu-west-1",
        "ETCDCTL_ENDPOINTS": "https://127.0.0.1:1",
        "FORCE_COLOR": "1",
        "PYTHONUNBUFFERED": "1",
        "TERM": "dumb",
    }
    test = f"{__file__}::{test_programs_run_with_their_default_settings.__name__}"
    subprocess.run(
        [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'inner'}", test],
        env=os.environ | user_settings,
        cwd=ROOT,
        check=True,
    )


def test_playground_ignores_the_profile_of_the_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_PROFILE", "does-not-exist")
    # A session that an earlier test has cached would not read the variable again.
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
    account._get_session_without_profile.cache_clear()
    playground = Playground(tmp_path)
    assert playground.client("s3").meta.endpoint_url == playground.endpoint
