"""Passes a remote cluster's certificate to the local issuer, which that cluster cannot reach.

The caller needs no client certificate, because its certificate may have expired while the clusters
were apart. Only the holder of the private key can use the result.
"""

import asyncio
import logging
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import BytesValue
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError

from cilia.contracts.installation import ISSUER_PORT
from cilia.contracts.mesh import endpoints_at
from cilia.contracts.mesh_service import RENEW_METHOD
from cilia.contracts.principals import Role
from cilia.flows.hubble.connections import bounded_requests
from cilia.runtime.configuration.servers_file import open_servers
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import CA_FILE
from cilia.runtime.pki.client import fetch_renewed
from cilia.runtime.pki.errors import NotRenewed
from cilia.runtime.pki.renewal import holder_of, is_signed_by
from services.mesh.config import Config
from services.mesh.gateway.requests import Denied

log = logging.getLogger(__name__)

RECEIVE_SECONDS: Final = 5.0
PAUSE_SECONDS: Final = 1.0
"""Minimum interval between two requests to the issuer for one remote cluster."""


def find_issuers(config: Config) -> Sequence[str]:
    """Return the ``host:port`` of the local cluster's issuers."""
    if config.issuer:
        return (config.issuer,)
    if config.etcd.servers_file:
        return open_servers(config.etcd.servers_file).servers.issuers
    return endpoints_at(dict.fromkeys(urlsplit(url).hostname or "" for url in config.nats.urls), f":{ISSUER_PORT}")


@dataclass(slots=True)
class RenewalRelay:
    """Serves the gateway's method that renews certificates.

    Attributes:
        credentials: The gateway's directory, with the trusted authorities.
        is_remote: Returns True if the named cluster is currently connected.
    """

    issuers: Callable[[], Sequence[str]]
    credentials: Path
    is_remote: Callable[[str], bool]
    revoked: Container[int]
    _busy_until: dict[str, float] = field(default_factory=dict)

    @property
    def methods(self) -> Mapping[str, Handler]:
        """The gRPC methods by their paths."""
        return {RENEW_METHOD: Handler(self._handle, Cardinality.UNARY_UNARY, BytesValue, BytesValue)}

    async def _handle(self, stream: Any) -> None:
        try:
            async with asyncio.timeout(RECEIVE_SECONDS):
                with bounded_requests(stream):
                    shown = (await stream.recv_message() or BytesValue()).value
        except (DecodeError, TimeoutError) as error:
            raise GRPCError(Status.INVALID_ARGUMENT, "the gRPC call contains no valid request message") from error
        name, clock = self._admit(shown), asyncio.get_running_loop().time
        if self._busy_until.get(name, 0.0) > clock():
            raise GRPCError(Status.UNAVAILABLE, f"the gateway is busy with another request for {name}")
        self._busy_until[name] = float("inf")
        asking = asyncio.ensure_future(asyncio.to_thread(self._ask_issuers, self.issuers(), name, shown))
        asking.add_done_callback(lambda _: self._busy_until.update({name: clock() + PAUSE_SECONDS}))
        response = await asyncio.shield(asking)  # a cancelled call still occupies its thread
        if isinstance(response, GRPCError):
            raise response
        await stream.send_message(BytesValue(value=response))

    def _admit(self, shown: bytes) -> str:
        """Return the connected cluster to which a certificate belongs, or raise Denied."""
        holder = holder_of(shown)
        if not (holder and is_signed_by(shown, (self.credentials / CA_FILE).read_bytes())):
            raise Denied("this cluster's CA has not signed the certificate; run 'cilia mesh rotate'")
        role, name = holder.principal
        if role is not Role.PEER:
            raise Denied("only remote clusters may use the mesh gateway")
        if holder.serial in self.revoked:
            raise Denied(f"this certificate of {name} is revoked")
        if not self.is_remote(name):
            raise Denied(f"this cluster is not connected to {name}")
        return name

    def _ask_issuers(self, issuers: Sequence[str], name: str, shown: bytes) -> bytes | GRPCError:
        for issuer in issuers:
            try:
                return fetch_renewed(issuer, shown, self.credentials / CA_FILE)
            except NotRenewed as error:
                return Denied(str(error))
            except Unavailable as error:
                log.warning("failed to renew the certificate of cluster %s: %s", name, error)
        return GRPCError(Status.UNAVAILABLE, "that cluster's mesh component cannot reach its issuer; see its log")
