"""Renews the certificates in the directory of the certificate authority."""

from collections.abc import Callable
from datetime import datetime
from pathlib import Path

from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.authority import expiry, extend, read_certificate
from cilia.runtime.pki.directory import PkiDirectory
from cilia.runtime.pki.errors import NoAuthority, NotRenewed
from cilia.runtime.pki.files import certificates_in, replace_certificate
from cilia.runtime.pki.renewal import RENEW_BEFORE, holder_of, is_due, is_same_holder


def renew_due(directory: PkiDirectory, now: datetime, report: Callable[[str], None]) -> list[Principal]:
    """Renew the certificates that are due, for the same keys. Return their principals.

    A failure is passed to ``report``, and does not hold up the other certificates.

    Raises:
        NoAuthority: The directory has no certificate authority.
    """
    if not directory.has_authority:
        raise NoAuthority(directory.path)
    renewed = []
    with directory.lock():
        for place in sorted((*directory.path.glob("*/"), *directory.peers_path.glob("*/"))):
            for file in certificates_in(place):
                try:
                    if principal := _renew_file(directory, file, now):
                        renewed.append(principal)
                except (NotRenewed, OSError) as error:
                    report(f"failed to renew {file}: {error}")
    return list(dict.fromkeys(renewed))


def renew_shown(directory: PkiDirectory, shown: bytes, now: datetime) -> bytes:
    """Return the newest certificate for the name and key of ``shown``, renewed if it was due.

    Only the key that a principal got last is renewed. Revoking a name, or issuing it a new key,
    therefore also ends the renewal of all its earlier certificates.

    Raises:
        NotRenewed: The directory has no certificate for this name and key.
    """
    if (holder := holder_of(shown)) is None:
        raise NotRenewed("the request is not a certificate issued by 'cilia pki'")
    name, is_peer = holder.principal, holder.principal.role is Role.PEER
    place = directory.peers_path / str(name) if is_peer else directory.of(name)
    with directory.lock():
        for file in certificates_in(place):
            if is_same_holder(shown, file.read_bytes()):
                _renew_file(directory, file, now)
                return file.read_bytes()
    advice = "run 'cilia mesh rotate'" if is_peer else f"copy {place} to its machines, if it is still valid"
    raise NotRenewed(f"this certificate of {name} was revoked or replaced; {advice}")


def _renew_file(directory: PkiDirectory, file: Path, now: datetime) -> Principal | None:
    """Renew a certificate with the authority that signed it. Return None if it is not due."""
    if (holder := holder_of(file.read_bytes())) is None:
        raise NotRenewed("it is not a certificate issued by 'cilia pki'")
    if holder.expires >= now + RENEW_BEFORE:
        return None
    signer = directory.find_signer(holder)
    if signer and not is_due(holder, signer.certificate, now):
        return None
    if signer is None or expiry(signer.certificate) <= now:
        raise NotRenewed(f"the CA that signed the certificate of {holder.principal} has expired or was replaced")
    renewed = extend(signer, file.read_bytes(), now)
    directory.record_renewal(read_certificate(renewed))
    replace_certificate(file, renewed)
    return holder.principal
