"""Test the search for a firewall in the user's UserData."""

from __future__ import annotations

import base64
import gzip
import json
from urllib.parse import quote

import pytest

from etcd_resize.instance.firewalls import find_firewall
from etcd_resize.instance.mime import build_mime_part, build_multipart

SCRIPT = "#!/bin/sh\n# Das schützt die Instanz, und zwar von ihrem ersten Start an.\niptables -P INPUT DROP\n".encode()
PACKED_SCRIPT = base64.b64encode(gzip.compress(SCRIPT, mtime=0)).decode()


def build_ignition_file(source: str) -> str:
    return json.dumps({"storage": {"files": [{"path": "/opt/setup", "contents": {"source": source}}]}})


def build_ignition_unit(**unit: object) -> str:
    return json.dumps({"systemd": {"units": [unit]}})


DOCUMENTS = {
    "package": ("#cloud-config\npackages: [ufw]\n", "ufw"),
    "command": ("#!/bin/sh\nsystemctl stop ufw && firewall-cmd --reload\n", "firewalld"),
    "path": ("#cloud-config\nwrite_files:\n- path: /etc/nftables.conf\n", "nftables"),
    "packed file": (
        f"#cloud-config\nwrite_files:\n- content: {PACKED_SCRIPT}\n  encoding: gz+b64\n",
        "iptables",
    ),
    "MIME part": (build_multipart(build_mime_part("text/x-shellscript", SCRIPT)).decode(), "iptables"),
    "CoreOS unit": ("#cloud-config\ncoreos:\n  units:\n  - name: iptables-restore.service\n", "iptables"),
    "Ignition unit": (build_ignition_unit(name="nftables.service", enabled=True), "nftables"),
    "Ignition command": (build_ignition_unit(contents="[Service]\nExecStart=/sbin/nft -f /x"), "nftables"),
    "Ignition data URL": (build_ignition_file(f"data:,{quote(SCRIPT)}"), "iptables"),
    "Ignition packed file": (build_ignition_file(f"data:;base64,{PACKED_SCRIPT}"), "iptables"),
    "nothing": ("", ""),
    "comment": ("#cloud-config\n# We do not use ufw.\npackages: [htop]\n", ""),
    "turned off": ("#!/bin/sh\nufw disable\nsystemctl disable --now firewalld\n", ""),
    "masked unit": (build_ignition_unit(name="firewalld.service", mask=True), ""),
    "part of a key": ("#cloud-config\nssh_authorized_keys: [ssh-ed25519 AAAAufwB+nft+C]\n", ""),
}


@pytest.mark.parametrize(("document", "firewall"), DOCUMENTS.values(), ids=DOCUMENTS)
def test_firewall_is_found_in_each_dialect_unless_it_is_off(document: str, firewall: str) -> None:
    assert find_firewall(document.encode()) == firewall
