"""Loads mutual TLS credentials from a directory with ``ca.crt``, ``tls.crt`` and ``tls.key``.

These are the names that Kubernetes Secrets use. The files are reread for each handshake, so a new
certificate or CA needs no restart. While the certificate and key do not match or cannot be read,
the last valid pair is used.
"""

import logging
import os
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from cilia.contracts.messages import OwnCertificate
from cilia.runtime.errors import BadConfig, Unavailable

log = logging.getLogger(__name__)

CA_FILE: Final = "ca.crt"
"""Name of the PEM file with all trusted CA certificates."""
CERTIFICATE: Final = "tls.crt"
KEY: Final = "tls.key"


class TlsFiles(NamedTuple):
    """Paths of PEM files. A client without certificate and key only verifies the server."""

    authorities: Path
    certificate: Path | None = None
    key: Path | None = None

    @classmethod
    def of(cls, source: "Path | TlsFiles") -> "TlsFiles":
        """Return the files of a directory of credentials; single files are returned unchanged."""
        return cls(source / CA_FILE, source / CERTIFICATE, source / KEY) if isinstance(source, Path) else source

    def __str__(self) -> str:
        return ", ".join(str(path) for path in self if path)


def choose_credentials(
    group: str, directory: Path | None, files: Mapping[str, Path | str | None]
) -> Path | TlsFiles | None:
    """Return the credentials that a group of settings names; None if it turns TLS off.

    Args:
        group: ``nats`` or ``etcd``.
        directory: Value of the group's setting ``tls``.
        files: Names and values of the settings for authority, certificate and key, in this order.

    Raises:
        BadConfig: The files are incomplete, or are given together with a directory.
    """
    given = {name: Path(path) for name, path in files.items() if path}
    if not given:
        return directory
    authority, *_ = files
    missing = [name for name in files if name not in given]
    if directory is None and (not missing or [*given] == [authority]):
        return TlsFiles(*given.values())
    name, path = next(iter(given.items()))
    needed = " and ".join(f"{group}.{each}" for each in missing)
    reason = f"cannot be combined with {group}.tls; set only one of them" if directory else f"also needs {needed}"
    raise BadConfig(f"{group}.{name}", str(path), source="configuration", reason=reason)


class KeyPair(NamedTuple):
    """A certificate, its private key and the trusted CA certificates, all in PEM."""

    authorities: bytes
    certificate: bytes
    key: bytes

    def context(self, *, serves: bool = False) -> ssl.SSLContext:
        """Return a client's TLS context, or a server's for which client certificates are optional.

        Raises:
            OSError, ValueError: A PEM text is invalid, or the key does not match the certificate.
        """
        # The default context is not used, because it trusts the system's CAs if none is given.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if serves else ssl.PROTOCOL_TLS_CLIENT)
        context.verify_mode = ssl.CERT_OPTIONAL if serves else ssl.CERT_REQUIRED
        context.load_verify_locations(cadata=self.authorities.decode())
        if self.certificate or self.key or serves:
            with _memory_file(self.certificate + b"\n" + self.key) as path:
                context.load_cert_chain(path, password=_refuse_password)
        return context


class Credentials:
    """The TLS credentials of this process, which are reloaded when their files change."""

    def __init__(self, directory: Path | TlsFiles) -> None:
        self._directory = directory
        self._pair: KeyPair | None = None
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._refused: KeyPair | None = None
        self._failure = ""

    def context(self) -> ssl.SSLContext:
        """Return the client TLS context for the next handshake.

        Raises:
            Unavailable: No valid credentials have ever been loaded.
        """
        self.pair()
        return self._context

    def server_context(self, protocol: str = "http/1.1") -> ssl.SSLContext:
        """Return a server TLS context for an ALPN protocol. Each handshake uses the latest files.

        Raises:
            Unavailable: No valid credentials have ever been loaded.
        """

        @lru_cache(maxsize=1)
        def context_of(pair: KeyPair) -> ssl.SSLContext:
            context = pair.context(serves=True)
            context.set_alpn_protocols([protocol])
            # Disable session resumption: a resumed session presents no certificate, so it would
            # outlive the certificate and its CA. TLS before 1.3 can resume even without tickets.
            context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
            return context

        first = context_of(self.pair())
        first.sni_callback = lambda connection, *_: setattr(connection, "context", context_of(self.pair()))
        return first

    def pair(self) -> KeyPair:
        """Reload the files, and return the latest valid credentials.

        Raises:
            Unavailable: No valid credentials have ever been loaded.
        """
        try:
            found = KeyPair(*(path.read_bytes() if path else b"" for path in TlsFiles.of(self._directory)))
            if found not in (self._pair, self._refused):
                self._load_files(found)
            if found == self._pair:
                self._failure = ""
        except OSError as error:
            self._log_load_failure(f"{error.strerror or error}")
        if self._pair is None:
            raise Unavailable("TLS", f"{self._directory} has no usable credentials: {self._failure}")
        return self._pair

    def _load_files(self, found: KeyPair) -> None:
        try:
            if TlsFiles.of(self._directory).certificate and not found.certificate:
                raise ValueError("the certificate file is empty")
            self._context = found.context()
            self._pair, self._refused = found, None
        except (OSError, ValueError) as error:
            self._refused = found
            self._log_load_failure(f"the files are damaged or do not match ({error})")

    def _log_load_failure(self, reason: str) -> None:
        if reason == self._failure:  # a client retries several times a second
            return
        self._failure = reason
        kept = "keeping the previous ones" if self._pair else "there are no previous ones"
        log.warning("failed to load the credentials in %s: %s; %s", self._directory, reason, kept)


def common_name(certificate: Mapping[str, Any] | None) -> str:
    """Return the common name of a certificate from ``ssl.SSLSocket.getpeercert``."""
    return str(dict(part[0] for part in (certificate or {}).get("subject", ())).get("commonName", ""))


def own_certificate(directory: Path | TlsFiles | None) -> OwnCertificate:
    """Return the response to the call ``certificate``; empty if there is no readable
    certificate.
    """
    path = TlsFiles.of(directory).certificate if directory else None
    try:
        return OwnCertificate(path.read_text() if path else "")
    except (OSError, UnicodeDecodeError):
        return OwnCertificate()


@contextmanager
def _memory_file(data: bytes) -> Iterator[str]:
    """Yield the path of an in-memory file with the data, because ``ssl`` loads only key files."""
    file = os.memfd_create("credentials")
    try:
        os.write(file, data)
        yield f"/proc/self/fd/{file}"
    finally:
        os.close(file)


def _refuse_password() -> str:
    """Reject an encrypted key, because OpenSSL would prompt for its password on the terminal."""
    raise ValueError("the TLS private key is encrypted; provide a key without a password")
