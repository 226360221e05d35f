"""Renews the certificate with which this cluster reads a remote one, through its gateway."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from typing import Final

import grpc
from google.protobuf.wrappers_pb2 import BytesValue

from cilia.contracts.mesh_service import RENEW_METHOD, PeerCredentials
from cilia.contracts.principals import MESH_HOST
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import BadInput, Unavailable
from cilia.runtime.net.tls import KeyPair
from cilia.runtime.pki.authority import expiry
from cilia.runtime.pki.errors import NotRenewed
from cilia.runtime.pki.renewal import RENEW_BEFORE, choose_newer
from cilia.store.kvstore import KvstoreError
from services.mesh.imports.bounds import sanitise
from services.mesh.imports.dial import Dialler
from services.mesh.imports.store import Store

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 600.0
MAX_BACKOFF_SECONDS: Final = 60.0
REQUEST_SECONDS: Final = 20.0
MAX_BYTES: Final = 8192
MIN_GAIN: Final = timedelta(days=1)
"""Smaller extensions are ignored, so that a remote cluster cannot cause a stream of writes."""
_OPTIONS: Final = (("grpc.ssl_target_name_override", MESH_HOST), ("grpc.max_receive_message_length", MAX_BYTES))
_NO_RENEWAL: Final = "that cluster's release does not renew certificates; upgrade it, or run 'cilia mesh rotate'"


class Renewal:
    """The renewal of one connection's certificate.

    Args:
        announced: Returns the ``host:port`` of the gateways that the remote cluster has announced.

    Attributes:
        problem: Why the last attempt failed; empty if it succeeded or none was due.
    """

    def __init__(self, store: Store, announced: Callable[[], Iterable[str]]) -> None:
        self._store, self._announced = store, announced
        self.problem = ""

    async def run(self, dialler: Dialler) -> None:
        """Renew the certificate whenever it is due, until cancelled."""
        backoff = Backoff(1.0, MAX_BACKOFF_SECONDS)
        while True:
            try:
                await self._renew_if_due(dialler)
            except BadInput:  # the import reports unreadable credentials
                await backoff.sleep()
            except (NotRenewed, Unavailable, KvstoreError, ValueError) as error:
                if not self.problem:
                    log.warning(
                        "failed to renew the certificate for cluster %s: %s", dialler.remote.membership.name, error
                    )
                self.problem = str(error)
                await backoff.sleep()
            else:
                self.problem = ""
                await asyncio.sleep(CHECK_SECONDS)

    async def _renew_if_due(self, dialler: Dialler) -> None:
        pair, remote = dialler.read_credentials(), dialler.remote
        if pair is None or remote.leave_seconds or expiry(pair.certificate) >= datetime.now(UTC) + RENEW_BEFORE:
            return
        offered = await _ask_gateways(dict.fromkeys((*self._announced(), *remote.endpoints)), pair)
        newest = choose_newer(pair.certificate, offered, pair.authorities)
        if expiry(newest) - expiry(pair.certificate) >= MIN_GAIN:
            credentials = PeerCredentials(pair.authorities.decode(), newest.decode(), pair.key.decode())
            await self._store.write_credentials(credentials, remote)
            log.info("renewed the certificate for cluster %s", remote.membership.name)


async def _ask_gateways(endpoints: Iterable[str], pair: KeyPair) -> bytes:
    """Return the first gateway's offer. No client certificate is shown, as it may have expired."""
    reason, trust = "", grpc.ssl_channel_credentials(pair.authorities)
    for endpoint in endpoints:
        async with grpc.aio.secure_channel(endpoint, trust, options=_OPTIONS) as channel:
            call = channel.unary_unary(RENEW_METHOD, BytesValue.SerializeToString, BytesValue.FromString)
            try:
                response = await call(BytesValue(value=pair.certificate), timeout=REQUEST_SECONDS)
            except grpc.aio.AioRpcError as error:
                reason = _NO_RENEWAL if error.code() is grpc.StatusCode.UNIMPLEMENTED else sanitise(error.details())
                if error.code() is grpc.StatusCode.PERMISSION_DENIED:
                    break
            else:
                return bytes(response.value) if response else b""
    raise NotRenewed(reason)
