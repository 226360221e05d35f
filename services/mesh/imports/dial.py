"""Opens a connection to a remote cluster, without writing the TLS credentials to disk."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Final, TypeAlias

import msgspec

from cilia.contracts.mesh import Remote
from cilia.contracts.mesh_service import PeerCredentials
from cilia.contracts.principals import MESH_HOST
from cilia.runtime.errors import BadInput
from cilia.runtime.net.tls import KeyPair
from cilia.runtime.pki.authority import expiry
from cilia.runtime.pki.sealing import CannotDecrypt
from cilia.store.kvstore import Etcd, EtcdConfig, RemoteEtcd, connect_kvstore

MAX_MESSAGE_BYTES: Final = 32 << 20
"""Maximum size of one response from a remote cluster, and of the changes of one revision."""
Dial: TypeAlias = Callable[[int], AbstractAsyncContextManager[Etcd]]
"""Connects to a remote cluster; the attempt's number chooses among its endpoints."""


@dataclass(frozen=True, slots=True)
class Dialler:
    """Opens connections to a remote cluster.

    Attributes:
        secret: The stored :class:`PeerCredentials`, or None for a connection without TLS.
        decrypt: Decrypts ``secret``. Each attempt calls it, because a missing key may arrive.
    """

    remote: Remote
    secret: bytes | None
    decrypt: Callable[[bytes], bytes] = bytes

    def __call__(self, attempt: int) -> AbstractAsyncContextManager[Etcd]:
        """Connect. Successive attempts start with different endpoints.

        Raises:
            BadInput: The credentials are corrupt. There is no fallback to plain text.
        """
        pair, endpoints = self.read_credentials(), self.remote.endpoints
        first = attempt % len(endpoints)
        config = EtcdConfig(endpoints=endpoints[first:] + endpoints[:first], server_name=MESH_HOST if pair else "")
        return connect_kvstore(config, stranger=RemoteEtcd(pair, MAX_MESSAGE_BYTES))

    def expires_ns(self) -> int:
        """Return the client certificate's expiry as Unix time in ns; 0 if none can be read."""
        try:
            pair = self.read_credentials()
            return int(expiry(pair.certificate).timestamp()) * 10**9 if pair else 0
        except (BadInput, ValueError):
            return 0

    def read_credentials(self) -> KeyPair | None:
        """Return the stored credentials; None for a connection without TLS.

        Raises:
            BadInput: The credentials are corrupt, or cannot be decrypted.
        """
        if self.secret is None:
            return None
        try:
            found = msgspec.json.decode(self.decrypt(self.secret), type=PeerCredentials)
        except CannotDecrypt as error:
            advice = "restore the key (docs/guides/secrets.md), or reconnect the cluster"
            raise BadInput("stored credentials", f"they cannot be decrypted: {error}; {advice}") from None
        except ValueError:
            raise BadInput(
                "stored credentials",
                "the certificate and key for the remote cluster are corrupt; reconnect the cluster",
            ) from None
        return KeyPair(found.authorities.encode(), found.certificate.encode(), found.key.encode())
