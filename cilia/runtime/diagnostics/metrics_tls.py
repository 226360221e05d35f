"""TLS for ``/metrics``, with files that are reread for each handshake.

Missing files never stop a process. On Kubernetes, cert-manager cannot issue the certificate until
the agents have started the pod network. Metrics are then not served at all.
"""

import asyncio
import logging
import ssl
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import Struct

from cilia.runtime.errors import BadConfig

log = logging.getLogger(__name__)

HANDSHAKE_BYTE: Final = b"\x16"
"""First byte from a TLS client (RFC 8446, 5.1). No HTTP request begins with it."""


class MetricsTls(Struct, frozen=True, kw_only=True):
    """TLS for metrics."""

    certificate_file: str = ""
    """PEM file of the server certificate. If it is set, ``/metrics`` needs TLS, while ``/healthz``
    also responds to plain HTTP. A renewed certificate needs no restart.
    """
    key_file: str = ""
    """PEM file of the private key for ``telemetry.certificate_file``."""
    client_ca_file: str = ""
    """PEM file of the authorities that sign client certificates. If it is set, ``/metrics`` needs
    such a certificate.
    """

    def __post_init__(self) -> None:
        missing = [f"telemetry.{name}" for name in ("certificate_file", "key_file") if not getattr(self, name)]
        for name in ("certificate_file", "key_file", "client_ca_file"):
            if missing and getattr(self, name):
                raise BadConfig(f"telemetry.{name}", getattr(self, name), reason=f"also needs {' and '.join(missing)}")

    def current_context(self) -> ssl.SSLContext | None:
        """Return the context of the last valid files; None without TLS, or if none were valid."""
        return self._reload().context if self.certificate_file else None

    def tls_warnings(self) -> tuple[str, ...]:
        """Return why the files cannot be used, for ``cilia status``."""
        return (problem,) if self.certificate_file and (problem := self._reload().problem) else ()

    def _reload(self) -> "_ServerFiles":
        files = _open_files(self.certificate_file, self.key_file, self.client_ca_file)
        files.reload()
        return files


class _ServerFiles:
    def __init__(self, certificate: str, key: str, client_ca: str) -> None:
        self._certificate, self._key, self._client_ca = certificate, key, client_ca
        self._loaded: list[bytes] = []
        self.context: ssl.SSLContext | None = None
        self.problem = ""

    def reload(self) -> None:
        paths, problem = [*filter(None, (self._certificate, self._key, self._client_ca))], ""
        try:
            if (contents := [Path(each).read_bytes() for each in paths]) != self._loaded:
                self.context, self._loaded = self._build_context(), contents
        except (ssl.SSLError, ValueError) as error:
            problem = f"{', '.join(paths)} are damaged or do not match ({error})"
        except OSError as error:
            problem = f"{error.filename or ', '.join(paths)}: {error.strerror}"
        if problem:
            effect = "the previous ones stay in use" if self.context else "metrics are not served"
            problem = f"failed to load the TLS files for metrics, so {effect}: {problem}"
            if problem != self.problem:
                log.warning("%s", problem)
        self.problem = problem

    def _build_context(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        # A resumed session presents no certificate, so it would outlive the client's authority.
        context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
        context.load_cert_chain(self._certificate, self._key, password=_refuse_password)
        if self._client_ca:
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(self._client_ca)
        return context


_open_files: Final = cache(_ServerFiles)
"""A process's listeners and its status share the last valid files."""


def _refuse_password() -> str:
    """Reject an encrypted key, because OpenSSL would prompt for its password on the terminal."""
    raise ValueError("the private key is encrypted; provide a key without a password")


class TlsExchange:
    """One request and its response over TLS, on a stream whose first byte has been read.

    asyncio cannot start TLS on such a stream, so the records pass through memory buffers.
    """

    def __init__(self, context: ssl.SSLContext, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._incoming.write(HANDSHAKE_BYTE)

    async def read_head(self, max_bytes: int) -> bytes:
        """Complete the handshake, and return the head of the request.

        Raises:
            OSError: The handshake failed, the client left, or the head is too long.
        """
        head = b""
        while b"\r\n\r\n" not in head:
            try:
                if len(head) >= max_bytes or not (part := self._session.read(max_bytes)):
                    raise ConnectionError("the request is incomplete or too long")
                head += part
            except ssl.SSLWantReadError:
                self._writer.write(self._outgoing.read())
                if not (received := await self._reader.read(max_bytes)):
                    raise ConnectionError("the client closed the connection") from None
                self._incoming.write(received)
            except ssl.SSLError:
                await self._send_alert()
                raise
        return head

    async def _send_alert(self) -> None:
        """Report a failed handshake. Closing with unread data would reset the connection first."""
        self._writer.write(self._outgoing.read())
        while await self._reader.read(1 << 16):
            pass

    def write(self, response: bytes) -> None:
        """Send the response, and end the session."""
        rest = memoryview(response)
        while rest:
            rest = rest[self._session.write(rest) :]
        with suppress(ssl.SSLError):  # the client's own close_notify is not awaited
            self._session.unwrap()
        self._writer.write(self._outgoing.read())
