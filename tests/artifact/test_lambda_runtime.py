"""Run the built functions and layers as Lambda does, with Python 3.13 and Lambda's own runtime client.

That client is ``awslambdaric``. It gets events from the Runtime API over HTTP and sends the results back
(https://docs.aws.amazon.com/lambda/latest/dg/runtimes-api.html). In these tests, a small server replaces the
Runtime API.
"""

from __future__ import annotations

import json
import platform
import queue
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Self
from urllib.parse import parse_qs
from xml.etree.ElementTree import Element, SubElement, tostring

import pytest

from etcd_resize.errors import EtcdResizeError
from playground.client.local import Playground
from playground.faults.mailbox import ResponseMailbox
from playground.host import tools
from playground.machines import rootfs
from tests.support.checkout.sam_build import BuildOutput
from tests.support.fakes.builders.events import FUNCTION_ARN
from tests.support.fakes.services.stack_history import FakeStackHistory
from tests.support.processes.addresses import RUNTIME_NETWORK, find_free_port
from tests.support.processes.process_stack import ProcessStack

# The root file system may have to be built first.
pytestmark = [
    pytest.mark.ci,
    pytest.mark.artifact,
]

LAYERS_BY_ARCHITECTURE = {
    "x86_64": ("PackagesX8664", "CertificatesX8664"),
    "aarch64": ("PackagesArm64", "CertificatesArm64"),
}
BUCKET = "artifact"


HOST = "127.0.0.1"
TIMEOUT_SECONDS = 60.0
"""The timeout that the function sees, and how long a test waits for the result of an event."""
CHROOT_SCRIPT = """
folder=$1 tree=$2
shift 2
mkdir "$folder/upper" "$folder/work" "$folder/root"
mount -t overlay -o "lowerdir=$tree,upperdir=$folder/upper,workdir=$folder/work" overlay "$folder/root"
for name in /dev /proc; do mount --rbind "$name" "$folder/root$name"; done
while [ "$1" != -- ]; do
    if [ -d "$1" ]; then mkdir -p "$folder/root$2"; else touch "$folder/root$2"; fi
    mount -o bind,ro "$1" "$folder/root$2"
    shift 2
done
shift
exec chroot "$folder/root" "$@"
"""
"""A script that runs a command in a Debian root file system, with files mounted at their paths in Lambda.

Its arguments are FOLDER ROOTFS [SOURCE TARGET]... -- COMMAND. The mounts disappear when the command exits.
"""


class LambdaRuntime:
    """A context manager that runs one built function in its own runtime. Call ``invoke`` to send it an event."""

    def __init__(
        self,
        function: str,
        build: BuildOutput,
        layers: Sequence[str],
        environment: Mapping[str, str],
        certificate: Path,
        folder: Path,
    ) -> None:
        """Prepare the runtime without starting it.

        ``function`` is the name of the handler in entry.py, and ``layers`` are the logical IDs of its layers. The
        function trusts ``certificate``. ``folder`` must be empty.
        """
        self._log = folder / "log"
        packages = folder / "opt"
        for layer in layers:
            shutil.copytree(build.get_layer_folder(layer), packages, dirs_exist_ok=True)
        self._events: queue.Queue[dict[str, Any] | None] = queue.Queue()
        self._results: queue.Queue[tuple[str, Any]] = queue.Queue()
        self._api = ThreadingHTTPServer((HOST, 0), self._build_request_handler())
        self._api.daemon_threads = True
        self._thread = threading.Thread(target=self._api.serve_forever, name="runtime-api", daemon=True)
        variables = {
            **environment,
            "AWS_LAMBDA_RUNTIME_API": f"{HOST}:{self._api.server_address[1]}",
            "AWS_LAMBDA_FUNCTION_NAME": "etcd-etcd-resize",
            "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": "512",
            "AWS_CA_BUNDLE": "/certificate.crt",
            "SSL_CERT_FILE": "/certificate.crt",
            "PYTHONPATH": "/var/task:/opt/python:/var/runtime",
        }
        mounts = {
            build.function_folder: "/var/task",
            packages: "/opt/python",
            tools.find_lambda_runtime_dir(): "/var/runtime",
            certificate: "/certificate.crt",
        }
        self._command = [
            *(
                "unshare",
                "--mount",
                "sh",
                "-euc",
                CHROOT_SCRIPT,
                "sh",
                str(folder),
                str(rootfs.ensure_rootfs()),
            ),
            *(word for host_path, lambda_path in mounts.items() for word in (str(host_path), lambda_path)),
            *("--", "env", "--ignore-environment", *(f"{name}={value}" for name, value in variables.items())),
            *("/usr/bin/python3.13", "-m", "awslambdaric", f"etcd_resize.entry.{function}"),
        ]

    def __enter__(self) -> Self:
        self._thread.start()
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT
            )
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        self._events.put(None)
        self._api.shutdown()
        self._api.server_close()
        self._thread.join()

    def invoke(self, event: Mapping[str, Any]) -> tuple[str, Any]:
        """Send an event to the function, and return ``("response", None)`` or ``("error", description)``."""
        self._events.put(dict(event))
        try:
            return self._results.get(timeout=TIMEOUT_SECONDS)
        except queue.Empty:
            raise AssertionError(f"the function did not end:\n{self.read_log()}") from None

    def read_log(self) -> str:
        """Return everything that the function has logged so far."""
        return self._log.read_text(errors="replace")

    def _build_request_handler(self) -> type[BaseHTTPRequestHandler]:
        events, results = self._events, self._results

        class Handler(BaseHTTPRequestHandler):
            """The Runtime API, in which GET returns the next event and POST receives its result."""

            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                """Wait for the next event and send it."""
                event = events.get()
                if event is None:
                    self.close_connection = True
                    return
                body = json.dumps(event).encode()
                self.send_response(200)
                self.send_header("Lambda-Runtime-Aws-Request-Id", event.get("RequestId", "1"))
                self.send_header("Lambda-Runtime-Invoked-Function-Arn", FUNCTION_ARN)
                self.send_header(
                    "Lambda-Runtime-Deadline-Ms", str(int((time.time() + TIMEOUT_SECONDS) * 1000))
                )
                # The C++ part of the client crashes if either of these two headers is missing.
                self.send_header(
                    "Lambda-Runtime-Trace-Id", "Root=1-00000000-000000000000000000000000;Sampled=0"
                )
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def do_POST(self) -> None:
                """Record the result of an event or of the function's initialization."""
                body = self.rfile.read(int(self.headers["Content-Length"]))
                results.put((self.path.rpartition("/")[2], json.loads(body)))
                self.send_response(202)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                """Print nothing."""

        return Handler


@contextmanager
def serve_invoke_api(function: LambdaRuntime) -> Iterator[str]:
    """Serve a fake Lambda Invoke API for this one function, and yield its URL."""

    class Handler(BaseHTTPRequestHandler):
        """Lambda's Invoke API, which handles one event at a time."""

        def do_POST(self) -> None:
            """Forward the event to the function."""
            kind, response = function.invoke(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            if kind == "error":
                self.send_header("X-Amz-Function-Error", "Unhandled")
            self.end_headers()
            self.wfile.write(json.dumps(response).encode())

        def log_message(self, *_: object) -> None:
            """Print nothing."""

    with serve_api(Handler) as url:
        yield url


class StackHistoryHandler(BaseHTTPRequestHandler):
    """CloudFormation's DescribeStackEvents for the fake stack, which the playground does not know."""

    history = FakeStackHistory()

    def do_POST(self) -> None:
        """Respond with the newest page of the history. To ListStacks, that response means an empty list."""
        (action,) = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())["Action"]
        root = Element(f"{action}Response")
        entries = SubElement(SubElement(root, f"{action}Result"), "StackEvents")
        for entry in next(self.history.paginate())["StackEvents"]:
            member = SubElement(entries, "member")
            for name, value in entry.items():
                SubElement(member, name).text = str(value)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(tostring(root))

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@contextmanager
def serve_api(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    """Serve a fake API in a thread, and yield its URL."""
    with HTTPServer((HOST, 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, name="api", daemon=True)
        thread.start()
        yield f"http://{HOST}:{server.server_address[1]}"
        server.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """Start a playground whose S3 holds the stored state."""
    with Playground(
        tmp_path_factory.mktemp("cloud"), network=RUNTIME_NETWORK, port=find_free_port()
    ) as running:
        running.client("s3").create_bucket(Bucket=BUCKET)
        yield running


@pytest.fixture(scope="module")
def runtime(
    shipped: BuildOutput, cloud: Playground, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LambdaRuntime]:
    if lacking := rootfs.describe_missing_requirement():
        pytest.skip(lacking)
    try:
        tools.find_lambda_runtime_dir()
    except tools.ToolMissing as reason:
        pytest.skip(str(reason))
    settings = {name: value for name, value in cloud.aws_variables.items() if name.startswith("AWS_")}
    iam = cloud.client("iam")
    iam.create_user(UserName="function")  # S3 accepts only URLs that an existing user has signed.
    key = iam.create_access_key(UserName="function")["AccessKey"]
    signing = {"AWS_ACCESS_KEY_ID": key["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"]}
    environment = {**settings, **signing, "BUCKET": BUCKET, "ANSWERS_ON_LOOPBACK": "1"}

    def build_runtime(function: str, extra_variables: Mapping[str, str]) -> LambdaRuntime:
        folder, layers = tmp_path_factory.mktemp("runtime"), LAYERS_BY_ARCHITECTURE[platform.machine()]
        return LambdaRuntime(
            function, shipped, layers, {**environment, **extra_variables}, cloud.certificate_path, folder
        )

    with (
        build_runtime("inside", {"SUBNETS": "subnet-1"}) as inside,
        serve_invoke_api(inside) as url,
        serve_api(StackHistoryHandler) as cloudformation_url,
        build_runtime(
            "provider",
            {
                "INSIDE": "etcd-inside",
                "AWS_ENDPOINT_URL_LAMBDA": url,
                "AWS_ENDPOINT_URL_CLOUDFORMATION": cloudformation_url,
            },
        ) as provider,
    ):
        yield provider


class BuiltFunctionStack(ProcessStack):
    """A stack that sends its events to the function that `sam build` has produced."""

    def __init__(
        self, runtime: LambdaRuntime, mailbox: ResponseMailbox, etcd: Path, folder: Path, addresses: list[str]
    ) -> None:
        super().__init__(etcd, folder, addresses, ProtectMachines="false")
        self._runtime, self._mailbox = runtime, mailbox

    def dispatch_event(self, event: dict[str, Any], budget: float = 0) -> dict[str, str]:
        """Send an event to the function, and return the data of its response to CloudFormation."""
        StackHistoryHandler.history.begin_turn(event, f"{event['RequestType'].upper()}_IN_PROGRESS", time)
        url, wait_for_response = self._mailbox.create_response_url_and_waiter()
        assert self._runtime.invoke({**event, "ResponseURL": url}) == ("response", None), (
            self._runtime.read_log()
        )
        response = wait_for_response(budget)
        if response["Status"] == "FAILED":
            raise EtcdResizeError(response["Reason"])
        data: dict[str, str] = response["Data"]
        return data


def test_members_join_and_leave(
    runtime: LambdaRuntime, cloud: Playground, etcd: Path, addresses: list[str], tmp_path: Path
) -> None:
    with ResponseMailbox(cloud.certificate_path) as mailbox:
        stack = BuiltFunctionStack(runtime, mailbox, etcd, tmp_path, addresses)
        stack.trusted = cloud.certificate_path
        try:
            stack.resize(1)
            stack.resize(3)
            assert stack.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
            with pytest.raises(EtcdResizeError, match="VolumeSize 'much' must be a whole number"):
                stack.send_settings_event(VolumeSize="much")
            stack.resize(1, VolumeSize="20")
            assert stack.list_member_names() == ["etcd-1"]
            stack.delete()
            stored = cloud.client("s3").list_objects_v2(Bucket=BUCKET, Prefix="etcd/snapshots/")["Contents"]
            assert any("/last-" in element["Key"] and element["Size"] > 0 for element in stored)
        finally:
            stack.stop()
