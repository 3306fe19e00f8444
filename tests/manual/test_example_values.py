"""Check the etcd releases that the manual's examples install, and the commands that read a user's CA."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest

from etcd_resize.model.certificates.pem import extract_blocks
from playground.host.tools import ROOT
from tests.support.checkout.doc_pages import DOC_PAGES

EXPORT_CA_SCRIPT = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout key.pem -out plain.pem
openssl pkcs12 -export -in plain.pem -inkey key.pem -name Zürich -passout pass: -out ca.p12
openssl pkcs12 -in ca.p12 -passin pass: -nokeys -out ca.pem
openssl pkcs12 -in ca.p12 -passin pass: -nocerts -nodes -out ca-key.pem
touch crl.pem
"""
"""OpenSSL writes the friendly name into both files in Latin-1, which is not valid UTF-8."""


def read_page(page: str) -> str:
    return (ROOT / page).read_text(encoding="utf-8")


def test_no_example_installs_a_release_whose_flaws_the_manual_describes() -> None:
    flawed = re.findall(r"\*\*(3\.\d+\.\d+)\*\*", read_page("docs/guides/upgrading-etcd.md"))
    assert flawed
    versions = "|".join(map(re.escape, flawed))
    example = re.compile(rf"(?:upgrade [\d. ]*|EtcdVersion=|etcd-v|like )(?:{versions})\b")
    assert [page for page in DOC_PAGES if example.search(read_page(page))] == []


@pytest.mark.parametrize("page", ["docs/guides/tls.md", "docs/guides/migrating.md"])
def test_upload_reads_a_ca_from_pkcs12_whose_friendly_name_has_an_umlaut(page: str, tmp_path: Path) -> None:
    commands = re.findall(r"python3 -c 'import json; print[^']+'", read_page(page))
    assert commands
    subprocess.run(["sh", "-euc", EXPORT_CA_SCRIPT], cwd=tmp_path, check=True)
    for command in commands:
        document = json.loads(subprocess.check_output(["sh", "-euc", command], cwd=tmp_path))
        assert extract_blocks(document["certificate"]) == [(tmp_path / "plain.pem").read_text()]
        assert extract_blocks(document["key"], "PRIVATE KEY") == [(tmp_path / "key.pem").read_text()]
