"""If the members' subnets do not reach the internet, the function says so before there is an instance."""

from __future__ import annotations

import socket

import pytest

from etcd_resize.errors import Refused
from etcd_resize.instance import agent as internet
from tests.support.addresses import free_port

URL = "https://github.com/etcd-io/etcd/releases/download/v3.6.17/etcd-v3.6.17-linux-{arch}.tar.gz"


def test_the_message_names_the_subnets_and_what_they_need(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUBNETS", "subnet-1, subnet-2")
    monkeypatch.setenv(internet.LOCAL, f"127.0.0.1:{free_port()}")
    with pytest.raises(
        Refused,
        match=r"cannot reach github\.com from the subnets subnet-1, subnet-2: set .* a NAT gateway",
    ):
        internet.reach([URL])


def test_a_host_that_answers_is_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setenv(internet.LOCAL, f"127.0.0.1:{server.getsockname()[1]}")
        internet.reach([URL])


def test_presigned_url_keeps_its_host_in_the_playground(monkeypatch: pytest.MonkeyPatch) -> None:
    """The signature covers the host, and S3 has another address if the machines are containers."""
    monkeypatch.setenv(internet.LOCAL, "127.0.0.1:4566")
    monkeypatch.setattr(internet, "fetch", lambda url, *_: url.encode())
    presigned = "https://127.0.0.2:4566/bucket/etcd.tar.gz?X-Amz-Signature=0"
    assert internet.download(presigned, ()) == presigned.encode()
    assert internet.download(URL, ()).startswith(b"https://127.0.0.1:4566/etcd-io/")
