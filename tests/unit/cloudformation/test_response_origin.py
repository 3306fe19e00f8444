"""Test which events the function accepts, and to which hosts it sends its response."""

from __future__ import annotations

import logging
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.properties import MEMBER_RESOURCE_TYPE
from etcd_resize.errors import InvalidRequest
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders.events import FUNCTION_ARN, STACK_ID, build_event, build_member_properties

IDENTITY = Identity("etcd", "etcd-1", "10.0.0.1")
SECRET = "X-Amz-Signature=0123456789abcdef"  # noqa: S105 — what must never be in a sentence
BUCKET = "cloudformation-custom-resource-response-euwest1"
VALID_RESPONSE_URL = f"https://{BUCKET}.s3.eu-west-1.amazonaws.com/arn%3Aaws%3Acloudformation?{SECRET}"


def build_member_event(**changes: Any) -> dict[str, Any]:
    return {
        **build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY)),
        "ResponseURL": VALID_RESPONSE_URL,
        **changes,
    }


def expect_refusal(payload: object, function: str = FUNCTION_ARN, *, local: bool = False) -> str:
    """Assert that the event is refused without revealing the URL's signature, and return the message."""
    with pytest.raises(InvalidRequest) as caught:
        response.check_event_origin(payload, function, local=local)
    assert SECRET not in str(caught.value)
    return str(caught.value)


def build_regional_event(partition: str, region: str, url: str) -> tuple[dict[str, Any], str]:
    """Return an event from another region, and the ARN of the function in that region."""
    function = FUNCTION_ARN.replace("eu-west-1", region).replace("arn:aws:", f"arn:{partition}:")
    stack = STACK_ID.replace("eu-west-1", region).replace("arn:aws:", f"arn:{partition}:")
    properties = {**build_member_properties(IDENTITY), "ServiceToken": function}
    return build_member_event(StackId=stack, ResourceProperties=properties, ResponseURL=url), function


@pytest.mark.parametrize("qualifier", ["", ":$LATEST", ":live", ":7"])
def test_event_of_own_stack_is_accepted_by_any_function_version(qualifier: str) -> None:
    response.check_event_origin(build_member_event(), f"{FUNCTION_ARN}{qualifier}")


@pytest.mark.parametrize(
    ("partition", "region", "host"),
    [
        ("aws", "eu-west-1", "euwest1.s3.eu-west-1.amazonaws.com"),
        ("aws", "eu-west-1", "euwest1.s3-eu-west-1.amazonaws.com"),
        ("aws", "us-east-1", "useast1.s3.amazonaws.com"),
        ("aws", "us-east-1", "useast1.s3.us-east-1.amazonaws.com"),
        ("aws", "ap-southeast-2", "apsoutheast2.s3.ap-southeast-2.amazonaws.com"),
        ("aws-us-gov", "us-gov-west-1", "usgovwest1.s3.us-gov-west-1.amazonaws.com"),
        ("aws-cn", "cn-north-1", "cnnorth1.s3.cn-north-1.amazonaws.com.cn"),
        ("aws-eusc", "eusc-de-east-1", "euscdeeast1.s3.eusc-de-east-1.amazonaws.eu"),
    ],
)
def test_cloudformation_response_hosts_are_accepted(partition: str, region: str, host: str) -> None:
    url = f"https://cloudformation-custom-resource-response-{host}/arn?{SECRET}"
    response.check_event_origin(*build_regional_event(partition, region, url))


@pytest.mark.parametrize(
    "host",
    [
        "evil.example",
        "127.0.0.1:4566",
        "169.254.169.254",
        "s3.eu-west-1.amazonaws.com",
        "my-own-bucket.s3.eu-west-1.amazonaws.com",
        f"{BUCKET}.s3.amazonaws.com",
        f"{BUCKET}.s3.eu-west-2.amazonaws.com",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com.cn",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com.evil.example",
        f"{BUCKET}.s3xeu-west-1.amazonaws.com",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com:8443",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com@evil.example",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com\\@evil.example",
        f"evil.example#{BUCKET}.s3.eu-west-1.amazonaws.com",
        f"evil.example/{BUCKET}.s3.eu-west-1.amazonaws.com",
        f"x{BUCKET}.s3.eu-west-1.amazonaws.com",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com\n",
        f"\t{BUCKET}.s3.eu-west-1.amazonaws.com",
        "[::1",
        "",
    ],
)
def test_any_other_host_is_refused(host: str) -> None:
    assert "ResponseURL" in expect_refusal(build_member_event(ResponseURL=f"https://{host}/arn?{SECRET}"))


@pytest.mark.parametrize(
    "url",
    [
        None,
        7,
        "",
        "x",
        VALID_RESPONSE_URL.replace("https", "http"),
        VALID_RESPONSE_URL.replace("https", "ftp"),
        f" {VALID_RESPONSE_URL}",
    ],
)
def test_malformed_or_non_https_url_is_refused(url: object) -> None:
    assert "ResponseURL" in expect_refusal(build_member_event(ResponseURL=url))


def test_unknown_partition_has_no_host() -> None:
    url = "https://cloudformation-custom-resource-response-x1.s3.x-1.amazonaws.com/"
    expect_refusal(*build_regional_event("aws-new", "x-1", url))


@pytest.mark.parametrize(
    "stack",
    [
        None,
        "",
        "etcd",
        STACK_ID.replace("000000000000", "111111111111"),
        STACK_ID.replace("eu-west-1", "eu-west-2"),
        STACK_ID.replace("arn:aws:", "arn:aws-cn:"),
        STACK_ID.replace(":cloudformation:", ":lambda:"),
        f"x{STACK_ID}",
        f"{STACK_ID}\n",
        STACK_ID.rpartition("/")[0],
    ],
)
def test_malformed_or_foreign_stack_id_is_refused(stack: object) -> None:
    assert "StackId" in expect_refusal(build_member_event(StackId=stack))


@pytest.mark.parametrize(
    "token", [None, 7, "", f"{FUNCTION_ARN}:live", FUNCTION_ARN.replace("etcd-etcd", "other-etcd")]
)
def test_an_event_for_another_function_is_refused(token: object) -> None:
    assert "ServiceToken" in expect_refusal(
        build_member_event(ResourceProperties={**build_member_properties(IDENTITY), "ServiceToken": token})
    )


@pytest.mark.parametrize(
    "payload", [None, [], "x", 7, {}, {"ResourceProperties": []}, build_member_event(ResourceProperties=None)]
)
def test_malformed_event_is_refused(payload: object) -> None:
    assert "ServiceToken 'None'" in expect_refusal(payload)


@pytest.mark.parametrize("host", ["127.0.0.1:4566", "127.0.0.1", "127.77.1.9:1"])
def test_local_mode_accepts_loopback_response_url(host: str) -> None:
    response.check_event_origin(build_member_event(ResponseURL=f"https://{host}/x"), FUNCTION_ARN, local=True)


@pytest.mark.parametrize(
    "host",
    [
        "evil.example",
        "127.evil.example",
        "127.0.0.1.evil.example",
        "127.0.0.1:1@evil.example",
        "127.0.0.1:443:443",
        "10.0.0.1",
        "localhost",
        f"{BUCKET}.s3.eu-west-1.amazonaws.com",
    ],
)
def test_local_mode_refuses_other_hosts(host: str) -> None:
    assert "a loopback address" in expect_refusal(
        build_member_event(ResponseURL=f"https://{host}/x?{SECRET}"), local=True
    )


@given(st.text(st.characters(exclude_categories=["Cs"]), max_size=80))
def test_text_around_host_cannot_bypass_check(text: str) -> None:
    host = f"{BUCKET}.s3.eu-west-1.amazonaws.com"
    for url in (f"https://{text}{host}/", f"https://{host}{text}"):
        try:
            response.check_event_origin(build_member_event(ResponseURL=url), FUNCTION_ARN)
        except InvalidRequest:
            continue
        assert url == f"https://{host}" or url.startswith(
            (f"https://{host}/", f"https://{host}?", f"https://{host}#")
        )


def test_handler_does_not_answer_foreign_event_or_log_signature(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.delenv("ANSWERS_ON_LOOPBACK", raising=False)
    from etcd_resize.handlers import provider  # noqa: PLC0415 — crhelper needs a region

    class Context:
        invoked_function_arn = FUNCTION_ARN

    sent_answers: list[object] = []
    monkeypatch.setattr(
        "etcd_resize.cloudformation.response.send_response", lambda *args: sent_answers.append(args)
    )
    caplog.set_level(logging.DEBUG)
    with pytest.raises(InvalidRequest):
        provider.handler(build_member_event(ResponseURL=f"https://evil.example/answer?{SECRET}"), Context())
    assert sent_answers == []
    (record,) = caplog.records
    assert record.getMessage() == (
        "not answered: the host of the event's ResponseURL, 'evil.example', must be that of CloudFormation's"
        " bucket in eu-west-1"
    )
