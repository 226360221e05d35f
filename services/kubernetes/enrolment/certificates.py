"""Decides when a certificate needs renewal, and issues its replacement. No I/O."""

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from cilia.contracts.principals import SERVERS, Principal
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.runtime.pki.authority import CertInfo, IssuedCert, issue, key_id
from cilia.runtime.pki.renewal import holder_of, is_due

Files = Mapping[str, bytes]
"""Content of a Secret or a directory, by name."""


@dataclass(frozen=True, slots=True)
class Signer:
    """A certificate authority, and the addresses that it writes into server certificates."""

    authority: IssuedCert
    hosts: Sequence[str]
    is_of_peers: bool = False
    also_trusted: bytes = b""
    """Certificate of the next or the previous authority, while the authority is being replaced."""

    @property
    def trusted(self) -> bytes:
        """Certificates of all trusted authorities."""
        return self.authority.certificate + self.also_trusted

    def is_current(self, holder: CertInfo, now: datetime) -> bool:
        """Return True if a certificate needs no renewal.

        It must be signed by this authority and, for a server, have the current addresses. It must
        also have half of its lifetime left, or last as long as the authority.
        """
        return (
            holder.authority == key_id(self.authority.certificate)
            and not is_due(holder, self.authority.certificate, now)
            and (holder.principal.role not in SERVERS or set(holder.hosts) == set(self.hosts))
        )

    def issue(self, principal: Principal, generation: str, now: datetime) -> Files:
        """Return new credentials."""
        issued = issue(self.authority, principal, self.hosts, now, generation=generation, is_peer=self.is_of_peers)
        return {CA_FILE: self.trusted, KEY: issued.key, CERTIFICATE: issued.certificate}

    def renew(self, principal: Principal, files: Files, now: datetime) -> Files:
        """Return a principal's credentials, renewed if necessary.

        If the principal has no certificate, a new generation starts, which revokes all earlier
        ones.
        """
        holder = holder_of(files.get(CERTIFICATE, b""))
        if holder is None or holder.principal != principal:
            return self.issue(principal, secrets.token_hex(4), now)
        if self.is_current(holder, now):
            return {**files, CA_FILE: self.trusted}
        return self.issue(principal, holder.generation, now)
