"""Reads and writes the files of a certificate directory."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from cilia.contracts.principals import Principal
from cilia.runtime.net.tls import CERTIFICATE
from cilia.runtime.pki.authority import CertInfo, read_certificate
from cilia.runtime.pki.errors import DamagedCertificate

MEMBERS_PREFIX: Final = "peers-"


def replace_certificate(file: Path, certificate: bytes) -> None:
    """Replace a certificate file atomically and durably, and keep its owner and mode.

    Root does this in directories that belong to other users, so no link is followed for writing.
    """
    old, draft = file.stat(), file.with_name(f"{file.name}.new")
    draft.unlink(missing_ok=True)
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as opened:
        opened.write(certificate)
        opened.flush()
        os.fchmod(opened.fileno(), old.st_mode & 0o666)
        if os.geteuid() == 0:
            os.fchown(opened.fileno(), old.st_uid, old.st_gid)
        os.fsync(opened.fileno())
    draft.replace(file)


def certificates_in(place: Path) -> list[Path]:
    """Return a principal's certificate files: its own, and that for the other members."""
    return [file for file in (place / CERTIFICATE, place / (MEMBERS_PREFIX + CERTIFICATE)) if file.exists()]


def read_holders(directory: Path) -> dict[Principal, CertInfo]:
    """Return the parsed certificate in each subdirectory, sorted by name."""
    found = [_read_cert(file) for file in sorted(directory.glob(f"*/{CERTIFICATE}"))]
    return {holder.principal: holder for holder in found}


def _read_cert(file: Path) -> CertInfo:
    try:
        return read_certificate(file.read_bytes())
    except ValueError as error:
        raise DamagedCertificate(file, str(error)) from None


def write_private(directory: Path, files: Mapping[str, bytes]) -> None:
    """Write files that only their owner can read.

    The old files are replaced only after all new ones are written, in case the disk is full.
    """
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    drafts = {directory / f"{name}.new": data for name, data in files.items()}
    for draft, data in drafts.items():
        draft.unlink(missing_ok=True)
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(data)
    for draft in drafts:
        draft.replace(draft.with_suffix(""))
