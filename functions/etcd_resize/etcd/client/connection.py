"""Connect to one member with gRPC, and make the calls that the library etcd3 lacks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import urlsplit

import etcd3
import grpc
from etcd3 import etcdrpc

from etcd_resize import membership_pb2 as wire
from etcd_resize.errors import Refused
from etcd_resize.etcd.client.rpc_errors import (
    AUTH_DISABLED_MESSAGE,
    LOGIN_FAILED_MESSAGE,
    describe_rpc_error,
    unwrap_rpc_error,
)
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.urls import is_tls

PROBE_TIMEOUT_SECONDS = 1.5
"""How long a member may take to respond to a probe. An election takes about one second."""


CHANGE_TIMEOUT_SECONDS = 5.0
"""How long etcd may take to commit a membership change."""
DUMMY_USER = User("nobody", "-")
"""A user that does not exist. etcd can reject its login only while the cluster has a quorum."""
_PROBE_KEY = "health"
"""The key that ``etcdctl endpoint health`` reads. It does not have to exist."""

MAX_RESPONSE_BYTES = 16 * 1024**2
"""The size limit of a response. gRPC's default of 4 MiB is below the largest value that MaxRequestBytes allows."""

_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", MAX_RESPONSE_BYTES),
    # An instance that has just booted must be noticed at once, and not after gRPC's default backoff of up to 120
    # seconds.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, this option is the timeout of one connection attempt. With a lower value, a member that is
    # about 200 ms away is never reached.
    ("grpc.min_reconnect_backoff_ms", int(PROBE_TIMEOUT_SECONDS * 1000)),
    ("grpc.use_local_subchannel_pool", 1),
    # Connect to the members directly, even if the environment configures an HTTP proxy.
    ("grpc.enable_http_proxy", 0),
    # Receive a snapshot in the calling thread. By default, another thread hands over each chunk of 32 KiB.
    ("SingleThreadedUnaryStream", 1),
)


class TokenInterceptor(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):  # type: ignore[misc]
    """A gRPC interceptor that adds the user's token, once there is one, to every call of its connections.

    etcd3 uses call credentials for this purpose, but gRPC rejects those on a connection without TLS.
    """

    def __init__(self, shared: TokenInterceptor | None = None) -> None:
        """Create an interceptor that uses the token of ``shared`` for as long as it has none of its own."""
        self.token = ""
        self._shared = shared

    def intercept_unary_unary(self, continuation: Callable[..., Any], call: Any, request: Any) -> Any:
        """Add the token to a call that has a single response."""
        return continuation(self._add_token(call), request)

    def intercept_unary_stream(self, continuation: Callable[..., Any], call: Any, request: Any) -> Any:
        """Add the token to a call that has a streaming response."""
        return continuation(self._add_token(call), request)

    def _add_token(self, call: Any) -> Any:
        if call.method.endswith("/Authenticate"):  # etcd 3.4 rejects a login that comes with a stale token.
            return call
        token = self.token or (self._shared.token if self._shared else "")
        token_metadata = [("token", token)] if token else []
        return call._replace(metadata=[*(call.metadata or ()), *token_metadata])


class Connection:
    """A connection to one member, which wraps etcd3's client and adds the calls that etcd3 does not support."""

    def __init__(self, url: str, credentials: Credentials | None, interceptor: TokenInterceptor) -> None:
        """Prepare a connection that is opened on first use. Raise Refused for a TLS URL without credentials."""
        self.interceptor = interceptor
        self.client = create_client(url, credentials, _CHANNEL_OPTIONS, PROBE_TIMEOUT_SECONDS)
        self.client.channel = grpc.intercept_channel(self.client.channel, interceptor)
        self.client.kvstub = etcdrpc.KVStub(self.client.channel)
        self.client.clusterstub = etcdrpc.ClusterStub(self.client.channel)
        self.client.maintenancestub = etcdrpc.MaintenanceStub(self.client.channel)

    def call_rpc(
        self,
        path: str,
        request: Any,
        response_type: Any,
        timeout: float = PROBE_TIMEOUT_SECONDS,
        *,
        may_be_starting: bool = False,
    ) -> Any:
        """Call a gRPC method by its path, and return the response. This is for methods that the etcd3 library lacks.

        ``timeout`` is in seconds. Set ``may_be_starting`` if the member's etcd may open its port only during that
        time. Raises grpc.RpcError on failure.
        """
        call = self.client.channel.unary_unary(
            f"/etcdserverpb.{path}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=response_type.FromString,
        )
        return call(request, timeout=timeout, wait_for_ready=may_be_starting)

    def read_status(self, timeout: float = PROBE_TIMEOUT_SECONDS, *, may_be_starting: bool = False) -> Any:
        """Return the member's status response. The arguments and errors are those of ``call_rpc``."""
        return self.call_rpc(
            "Maintenance/Status",
            wire.Nothing(),
            wire.StatusResponse,
            timeout,
            may_be_starting=may_be_starting,
        )

    def commit_noop_entry(self, timeout: float = PROBE_TIMEOUT_SECONDS) -> int:
        """Commit a Raft entry that changes nothing, and return a commit index that includes the entry.

        The entry is a request to list the alarms. Unlike a write, it creates no revision, needs no permission for a
        key, and works while the database is full. Raises grpc.RpcError on failure.
        """
        self.client.maintenancestub.Alarm(etcdrpc.AlarmRequest(), timeout)
        return int(self.read_status().raftIndex)

    def try_linearizable_read(self) -> str:
        """Attempt a linearizable read. Return an empty string if it succeeds, or otherwise the problem."""
        try:
            self.client.get_response(_PROBE_KEY)
        except (grpc.RpcError, etcd3.Etcd3Exception) as problem:
            return describe_rpc_error(unwrap_rpc_error(problem))
        return ""

    def authenticate(self, user: User) -> str:
        """Log in to etcd as ``user``, and return the token. Raise grpc.RpcError on failure.

        The other members accept the token, too, except that etcd 3.4 and 3.5 reject each other's tokens. A learner
        does not issue tokens.
        """
        request = etcdrpc.AuthenticateRequest(name=user.name, password=user.password)
        return str(etcdrpc.AuthStub(self.client.channel).Authenticate(request, PROBE_TIMEOUT_SECONDS).token)

    def detect_authentication(self) -> bool:
        """Return whether authentication is enabled, by trying to log in as a nonexistent user.

        This works with every version of etcd. Raises grpc.RpcError if the response shows neither, for example
        because the cluster has no quorum.
        """
        try:
            self.authenticate(DUMMY_USER)
        except grpc.RpcError as error:
            if AUTH_DISABLED_MESSAGE in describe_rpc_error(error):
                return False
            if LOGIN_FAILED_MESSAGE not in describe_rpc_error(error):
                raise
        return True

    def close(self) -> None:
        """Close the connection."""
        self.client.close()


class _InMemoryTlsClient(etcd3.Etcd3Client):  # type: ignore[misc] # etcd3 has no types
    """An etcd3 client that takes its certificates and key as PEM strings instead of file names."""

    def _get_secure_creds(self, ca_cert: str, cert_key: str, cert_cert: str) -> grpc.ChannelCredentials:
        return grpc.ssl_channel_credentials(ca_cert.encode(), cert_key.encode(), cert_cert.encode())


def create_client(
    url: str,
    credentials: Credentials | None,
    options: Sequence[tuple[str, int]] = (),
    timeout: float | None = None,
    name_server: str = "",
) -> etcd3.Etcd3Client:
    """Create an etcd3 client for the member at ``url``. The URL's host is verified against the member's certificate.

    ``options`` are the options of the gRPC channel, and ``timeout`` applies to every call, in seconds.
    ``name_server`` is the ``host:port`` of a DNS server to use instead of the system's resolver.

    Raises Refused for a TLS URL without credentials.
    """
    parts = urlsplit(url)
    tls_arguments = {}
    if is_tls(url):
        if credentials is None:
            raise Refused(f"{url} uses TLS", "set Tls=on")
        tls_arguments = {
            "ca_cert": credentials.authority,
            "cert_key": credentials.key,
            "cert_cert": credentials.certificate,
        }

    # Otherwise, gRPC treats a host named unix or xds as a scheme.
    host = f"dns://{name_server}/{parts.hostname}"
    return _InMemoryTlsClient(
        host=host, port=parts.port, timeout=timeout, grpc_options=options, **tls_arguments
    )
