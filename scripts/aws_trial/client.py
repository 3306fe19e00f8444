"""The trial's etcd client, which runs as a Lambda function in the VPC.

Only this file is deployed, so it uses only the standard library. It writes keys one at a time through etcd's JSON
gateway. Each request has a timeout and is retried once.
"""

from __future__ import annotations

import base64
import json
import ssl
import tempfile
import time
import urllib.request
from email.utils import parsedate_to_datetime
from typing import Any

DEADLINE, PAUSE = 2.0, 0.05
SECRET = "in the clear"  # noqa: S105 - to see whether AWS shows it


def handler(event: dict[str, Any], _: object) -> dict[str, Any]:
    """Write keys for ``seconds``, starting with the number ``next``, or count the keys if ``seconds`` is 0.

    If the event comes from CloudFormation, send a response with NoEcho instead.
    """
    if "ResponseURL" in event:
        return _answer(event)
    with tempfile.NamedTemporaryFile("w", suffix=".pem") as client_bundle:
        client_bundle.write(event["client_bundle"])
        client_bundle.flush()
        context = ssl.create_default_context(cafile=client_bundle.name)
        context.load_cert_chain(client_bundle.name)
    endpoints, clocks = event["endpoints"], [0.0]

    def ask(path: str, **body: object) -> Any:
        """Send a request to the first endpoint, and retry once with the next endpoint if it fails."""
        for remaining in (1, 0):
            url, data = f"{endpoints[0]}/v3/{path}", json.dumps(body).encode()
            try:
                with urllib.request.urlopen(url, data, timeout=DEADLINE, context=context) as answer:  # noqa: S310 - it is https
                    server_time = parsedate_to_datetime(
                        answer.headers["Date"]
                    ).timestamp()  # The Date header has only whole seconds.
                    clocks.append(abs(time.time() - 0.5 - server_time))
                    return json.load(answer)
            except OSError:
                endpoints.append(endpoints.pop(0))
                if not remaining:
                    raise
        return None

    if not event["seconds"]:
        actual = ask("kv/range", key=_text("trial/"), range_end=_text("trial0"), count_only=True)
        return {"count": int(actual.get("count", 0))}
    number, failed, slowest, end = event["next"], 0, 0.0, time.monotonic() + event["seconds"]
    while time.monotonic() < end:
        begun = time.monotonic()
        try:
            ask("kv/put", key=_text(f"trial/{number:08}"), value=_text("kept"))
            number += 1
            slowest = max(slowest, time.monotonic() - begun)
            members = ask("cluster/member/list")["members"]
        except OSError:
            failed += 1
        else:  # Refresh the endpoints, because the members change during a resize.
            now = [member["clientURLs"][0] for member in members if member.get("clientURLs")]
            endpoints = [endpoint for endpoint in endpoints if endpoint in now] + [
                url for url in now if url not in endpoints
            ]
        time.sleep(PAUSE)
    result = {"next": number, "failed": failed, "slowest": slowest, "endpoints": endpoints}
    return {**result, "clock": max(clocks)}


def _text(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _answer(event: dict[str, Any]) -> dict[str, Any]:
    """Respond to a CloudFormation request with success and a NoEcho attribute."""
    answer = {key: event[key] for key in ("StackId", "RequestId", "LogicalResourceId")}
    answer |= {"Status": "SUCCESS", "PhysicalResourceId": "secret", "NoEcho": True, "Data": {"Word": SECRET}}
    request = urllib.request.Request(event["ResponseURL"], json.dumps(answer).encode(), method="PUT")  # noqa: S310 - CloudFormation's URL
    with urllib.request.urlopen(request):  # noqa: S310 - as CloudFormation says
        return {}
