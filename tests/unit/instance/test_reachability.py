"""Test that missing internet access in the members' subnets is reported before any instance is created."""

from __future__ import annotations

import io
import socket
from email.message import Message
from unittest.mock import Mock
from urllib.error import HTTPError, URLError

import pytest

from etcd_resize.errors import Refused
from etcd_resize.instance import reachability as internet
from tests.support.processes.addresses import find_free_port

URL = "https://github.com/etcd-io/etcd/releases/download/v3.6.17/etcd-v3.6.17-linux-{arch}.tar.gz"


def test_error_names_subnets_and_suggests_nat_gateway(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUBNETS", "subnet-1, subnet-2")
    monkeypatch.setenv(internet.FAKE_INTERNET_VARIABLE, f"127.0.0.1:{find_free_port()}")
    with pytest.raises(
        Refused,
        match=r"cannot reach github\.com from the subnets subnet-1, subnet-2: set .* a NAT gateway",
    ):
        internet.check_urls_reachable([URL])


def test_reachable_host_passes_check(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setenv(internet.FAKE_INTERNET_VARIABLE, f"127.0.0.1:{server.getsockname()[1]}")
        internet.check_urls_reachable([URL])


def test_presigned_url_keeps_its_host_in_the_playground(monkeypatch: pytest.MonkeyPatch) -> None:
    """The signature covers the host, and S3 has another address if the machines are containers."""
    monkeypatch.setenv(internet.FAKE_INTERNET_VARIABLE, "127.0.0.1:4566")
    monkeypatch.setattr(internet, "fetch", lambda url, *_: url.encode())
    presigned = "https://127.0.0.2:4566/bucket/etcd.tar.gz?X-Amz-Signature=0"
    assert internet.download_verified(presigned, ()) == presigned.encode()
    assert internet.download_verified(URL, ()).startswith(b"https://127.0.0.1:4566/etcd-io/")


def build_http_error(status: int) -> HTTPError:
    return HTTPError("", status, "failed", Message(), io.BytesIO())


@pytest.mark.parametrize(
    ("errors", "refusal"),
    [
        ([build_http_error(503), URLError(TimeoutError())], ""),
        ([build_http_error(503)] * 3, "S3 keeps failing .*: try again later"),
        ([TimeoutError()] * 3, "set RouteTableIds"),
        ([build_http_error(403)], "set RouteTableIds"),
    ],
)
def test_read_from_s3_is_retried_after_a_timeout_or_a_server_error(
    monkeypatch: pytest.MonkeyPatch, errors: list[OSError], refusal: str
) -> None:
    """Regression test: a single 503 refused an update, and blamed the routes."""
    monkeypatch.setenv("SUBNETS", "subnet-1")
    monkeypatch.setattr(internet, "RETRY_DELAYS_SECONDS", (0, 0))
    monkeypatch.setattr("urllib.request.urlopen", urlopen := Mock(side_effect=[*errors, io.BytesIO(b"x")]))
    urls = ["https://127.0.0.1/bucket/key?X-Amz-Signature=0"]
    if refusal:
        with pytest.raises(Refused, match=refusal):
            internet.check_urls_reachable(urls)
    else:
        internet.check_urls_reachable(urls)
    assert urlopen.call_count == len(errors) + (not refusal)
    assert all(error.closed for error in errors if isinstance(error, HTTPError))
