"""Probe how S3 uses the default KMS key of a bucket, on which ``SnapshotKeyArn`` relies.

The probes call S3 with the role of keys.yaml. That role may encrypt and decrypt in the folder ``allowed``, may only
encrypt in ``encrypt-only``, and may not use the key in ``denied``.
"""

from __future__ import annotations

import hashlib
import json
import uuid
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from botocore.exceptions import ClientError

from etcd_resize.aws.encryption import build_encryption_parameters, translate_data_errors
from etcd_resize.errors import EtcdResizeError
from playground.client.account import PlaygroundError
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from scripts.aws_trial.account import TrialAccount
from scripts.aws_trial.checks import CheckResult
from scripts.aws_trial.observations import KeyProbe, S3Outcome, TrialObservations
from scripts.aws_trial.responses import ACCEPTED, call_and_describe_outcome

CONTENT = "probe"
CONTENT_MD5 = hashlib.md5(CONTENT.encode(), usedforsecurity=False).hexdigest()
DISABLED_KEY_CODE, MISSING_KEY_CODE = "KMS.DisabledException", "KMS.NotFoundException"
PROPAGATION_TIMEOUT_SECONDS = 120.0
"""How long S3 may go on using a key that was disabled, or that is no longer the bucket's default."""

Outcomes = dict[KeyProbe, S3Outcome]


@dataclass(frozen=True)
class RoleClient:
    """Calls S3 through the Lambda function of keys.yaml, and so with that function's role."""

    account: TrialAccount
    function: str
    bucket: str

    def call(self, operation: str, key: str, **parameters: object) -> S3Outcome:
        """Call an operation on an object. Raise PlaygroundError if the function itself fails."""
        event = {"operation": operation, "parameters": {"Bucket": self.bucket, "Key": key, **parameters}}
        invocation = self.account.client("lambda").invoke(
            FunctionName=self.function, Payload=json.dumps(event)
        )
        response = json.load(invocation["Payload"])
        if "FunctionError" in invocation:
            raise PlaygroundError(f"The function {self.function} has failed: {response}")
        if error := response.get("Error"):
            return S3Outcome(error_code=error["Code"], error_message=error.get("Message", ""))
        return S3Outcome(response)

    def repeat_until_error(self, code: str, operation: str, key: str, **parameters: object) -> S3Outcome:
        """Repeat a call until it fails with this error code or the time is up, and return the last outcome."""
        outcomes = []

        def has_failed() -> bool:
            outcomes.append(self.call(operation, key, **parameters))
            return outcomes[-1].error_code == code

        with suppress(TimeoutError):  # The check reports what S3 has responded instead.
            wait_until(has_failed, code, PROPAGATION_TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS)
        return outcomes[-1]


def probe_default_key(account: TrialAccount, stack: str, facts: TrialObservations) -> None:
    """Use the bucket of a stack of keys.yaml while its key works, is disabled, and is missing. Record the outcomes."""
    outputs = account.get_outputs(stack)
    client, key_arn = RoleClient(account, outputs["Caller"], outputs["Bucket"]), outputs["Key"]
    facts.default_key_arn = key_arn
    facts.key_outcomes |= _probe_whole_objects(client)
    facts.key_outcomes |= _probe_parts(client)
    facts.key_outcomes |= _probe_bucket_key(replace(client, bucket=outputs["BucketWithBucketKey"]), key_arn)
    account.client("kms").disable_key(KeyId=key_arn)
    facts.key_outcomes |= _probe_disabled_key(client)

    default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": f"{key_arn.rpartition('/')[0]}/{uuid.uuid4()}"}
    facts.missing_default_key = call_and_describe_outcome(
        account.client("s3").put_bucket_encryption,
        Bucket=client.bucket,
        ServerSideEncryptionConfiguration={"Rules": [{"ApplyServerSideEncryptionByDefault": default}]},
    )
    if facts.missing_default_key == ACCEPTED:
        facts.key_outcomes[KeyProbe.WRITE_WITH_MISSING_KEY] = client.repeat_until_error(
            MISSING_KEY_CODE, "put_object", "allowed/missing", Body=CONTENT
        )


def _probe_whole_objects(client: RoleClient) -> Outcomes:
    """Write and read objects in each folder. The calls run in the order in which they are listed."""
    return {
        KeyProbe.PRESIGNED_WRITE: client.call("upload_with_presigned_url", "allowed/data", Body=CONTENT),
        KeyProbe.READ: client.call("get_object", "allowed/data"),
        KeyProbe.DENIED_PRESIGNED_WRITE: client.call(
            "upload_with_presigned_url", "denied/data", Body=CONTENT
        ),
        KeyProbe.WRITE_WITH_HEADER: client.call(
            "put_object", "denied/state", Body=CONTENT, ServerSideEncryption="AES256"
        ),
        KeyProbe.WRITE_WITHOUT_DECRYPT: client.call("put_object", "encrypt-only/data", Body=CONTENT),
        KeyProbe.HEAD_WITHOUT_DECRYPT: client.call("head_object", "encrypt-only/data"),
        KeyProbe.READ_WITHOUT_DECRYPT: client.call("get_object", "encrypt-only/data"),
    }


def _probe_parts(client: RoleClient) -> Outcomes:
    """Upload one part with and without ``kms:Decrypt``, as the stack does to test a key."""
    outcomes = {}
    for folder, start_probe, part_probe in (
        ("allowed", KeyProbe.UPLOAD_START, KeyProbe.PART),
        ("encrypt-only", KeyProbe.UPLOAD_START_WITHOUT_DECRYPT, KeyProbe.PART_WITHOUT_DECRYPT),
    ):
        key, checksum = f"{folder}/parts", {"ChecksumAlgorithm": "CRC32"}
        outcomes[start_probe] = client.call("create_multipart_upload", key, **checksum)
        if upload_id := outcomes[start_probe].fields.get("UploadId"):
            outcomes[part_probe] = client.call(
                "upload_part", key, UploadId=upload_id, PartNumber=1, Body=CONTENT, **checksum
            )
            client.call("abort_multipart_upload", key, UploadId=upload_id)
    return outcomes


def _probe_bucket_key(client: RoleClient, key_arn: str) -> Outcomes:
    """Write to a bucket that has S3 Bucket Keys. The role may use the key only if S3 names the object to KMS."""
    return {
        KeyProbe.WRITE_WITH_BUCKET_KEY: client.call("put_object", "inherited", Body=CONTENT),
        KeyProbe.WRITE_WITHOUT_BUCKET_KEY: client.call(
            "put_object", "opted-out", Body=CONTENT, **build_encryption_parameters(key_arn)
        ),
    }


def _probe_disabled_key(client: RoleClient) -> Outcomes:
    """Wait until S3 notices that the key is disabled, and then use the objects of ``_probe_whole_objects``."""
    return {
        KeyProbe.WRITE_WITH_DISABLED_KEY: client.repeat_until_error(
            DISABLED_KEY_CODE, "put_object", "allowed/disabled", Body=CONTENT
        ),
        KeyProbe.READ_WITH_DISABLED_KEY: client.repeat_until_error(
            DISABLED_KEY_CODE, "get_object", "allowed/data"
        ),
        KeyProbe.HEAD_WITH_DISABLED_KEY: client.call("head_object", "allowed/data"),
        KeyProbe.WRITE_WITH_HEADER_AND_DISABLED_KEY: client.call(
            "put_object", "denied/state", Body=CONTENT, ServerSideEncryption="AES256"
        ),
        KeyProbe.READ_WITH_HEADER_AND_DISABLED_KEY: client.call("get_object", "denied/state"),
    }


def _is_reported_as_key_problem(outcome: S3Outcome) -> bool:
    """Return whether the Lambda functions would blame the KMS key for this error."""
    response = {"Error": {"Code": outcome.error_code, "Message": outcome.error_message}}
    try:
        with translate_data_errors("probe the key"):
            raise ClientError(response, "probe")
    except EtcdResizeError as error:
        return error.problem.kind == "key"


def _check_outcomes(
    facts: TrialObservations, expected: Mapping[KeyProbe, Mapping[str, str] | str]
) -> CheckResult | None:
    """Compare outcomes with what is expected: the fields of a success, or a text in the error about the key.

    The description has only the outcomes that differ, if there are any.
    """

    def is_as_expected(outcome: S3Outcome, expectation: Mapping[str, str] | str) -> bool:
        if isinstance(expectation, str):
            return expectation in str(outcome) and _is_reported_as_key_problem(outcome)
        return not outcome.error_code and expectation.items() <= outcome.fields.items()

    outcomes = {probe: facts.key_outcomes[probe] for probe in expected if probe in facts.key_outcomes}
    unexpected = [
        probe for probe, outcome in outcomes.items() if not is_as_expected(outcome, expected[probe])
    ]
    if not unexpected and len(outcomes) < len(expected):
        return None
    return not unexpected, "; ".join(f"{probe}: {outcomes[probe]}" for probe in unexpected or outcomes)


def check_presigned_upload_gets_default_key(facts: TrialObservations) -> CheckResult | None:
    return _check_outcomes(
        facts, {KeyProbe.PRESIGNED_WRITE: {}, KeyProbe.READ: {"SSEKMSKeyId": facts.default_key_arn}}
    )


def check_denial_names_kms_action(facts: TrialObservations) -> CheckResult | None:
    return _check_outcomes(
        facts,
        {
            KeyProbe.DENIED_PRESIGNED_WRITE: "kms:GenerateDataKey",
            KeyProbe.READ_WITHOUT_DECRYPT: "kms:Decrypt",
        },
    )


def check_header_overrides_default_key(facts: TrialObservations) -> CheckResult | None:
    probes = (
        KeyProbe.WRITE_WITH_HEADER,
        KeyProbe.WRITE_WITH_HEADER_AND_DISABLED_KEY,
        KeyProbe.READ_WITH_HEADER_AND_DISABLED_KEY,
    )
    return _check_outcomes(facts, {probe: {"ServerSideEncryption": "AES256"} for probe in probes})


def check_write_can_opt_out_of_bucket_key(facts: TrialObservations) -> CheckResult | None:
    return _check_outcomes(
        facts,
        {
            KeyProbe.WRITE_WITH_BUCKET_KEY: "kms:GenerateDataKey",
            KeyProbe.WRITE_WITHOUT_BUCKET_KEY: {"SSEKMSKeyId": facts.default_key_arn},
        },
    )


def check_only_parts_need_decrypt(facts: TrialObservations) -> CheckResult | None:
    return _check_outcomes(
        facts,
        {
            KeyProbe.WRITE_WITHOUT_DECRYPT: {},
            KeyProbe.UPLOAD_START: {"SSEKMSKeyId": facts.default_key_arn},
            KeyProbe.PART: {},
            KeyProbe.UPLOAD_START_WITHOUT_DECRYPT: {},
            KeyProbe.PART_WITHOUT_DECRYPT: "kms:Decrypt",
        },
    )


def check_head_needs_no_key(facts: TrialObservations) -> CheckResult | None:
    probes = KeyProbe.HEAD_WITHOUT_DECRYPT, KeyProbe.HEAD_WITH_DISABLED_KEY
    return _check_outcomes(facts, {probe: {"SSEKMSKeyId": facts.default_key_arn} for probe in probes})


def check_etag_is_not_md5(facts: TrialObservations) -> CheckResult | None:
    etag = facts.key_outcomes.get(KeyProbe.READ, S3Outcome()).fields.get("ETag")
    return None if etag is None else (CONTENT_MD5 not in etag, f"MD5 {CONTENT_MD5}, ETag {etag}")


def check_disabled_key_is_recognized(facts: TrialObservations) -> CheckResult | None:
    probes = KeyProbe.WRITE_WITH_DISABLED_KEY, KeyProbe.READ_WITH_DISABLED_KEY
    return _check_outcomes(facts, dict.fromkeys(probes, DISABLED_KEY_CODE))


def check_missing_default_key_fails_only_in_writes(facts: TrialObservations) -> CheckResult | None:
    if facts.missing_default_key not in {None, ACCEPTED}:
        return False, f"setting the default: {facts.missing_default_key}"
    return _check_outcomes(facts, {KeyProbe.WRITE_WITH_MISSING_KEY: MISSING_KEY_CODE})
