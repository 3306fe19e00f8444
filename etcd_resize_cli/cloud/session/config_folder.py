"""Locate the folders on this computer in which the command keeps its files for each region and stack."""

from __future__ import annotations

import os
from pathlib import Path

from etcd_resize_cli.cloud.session.account import Account


def get_config_root() -> Path:
    """Return the path ``etcd-resize`` in the user's configuration folder."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or "~/.config").expanduser() / "etcd-resize"


def get_config_folder(account: Account, name: str) -> Path:
    """Return the path ``etcd-resize/<region>/<name>`` in the user's configuration folder."""
    return get_config_root() / account.region / name
