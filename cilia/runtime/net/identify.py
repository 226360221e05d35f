"""Determines the user who runs a command, from the client certificate if there is one."""

import _ssl
import getpass
import re
from pathlib import Path

from cilia.contracts.principals import ANONYMOUS, Principal, Role, read_principal
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.tls import TlsFiles


def identify(credentials: Path | TlsFiles | None) -> Principal:
    """Return the principal that the client certificate names.

    Without a certificate there is no authentication, so the login name is used, as an admin.

    Raises:
        BadConfig: The certificate is unreadable, or the certificate in a credentials directory
            names no valid principal.
    """
    certificate = TlsFiles.of(credentials).certificate if credentials else None
    if certificate is None:
        return _system_user()
    try:
        certificate.open().close()  # OpenSSL would not report why the file is unreadable
        # This private function is the standard library's only certificate parser. Importing
        # cryptography instead would take a sixth of a command's run time.
        subject = _ssl._test_decode_cert(str(certificate))["subject"]  # type: ignore[attr-defined]
        return read_principal(dict(part[0] for part in subject).get("commonName", ""))
    except (OSError, ValueError) as error:
        if isinstance(credentials, TlsFiles) and isinstance(error, ValueError):
            return _system_user()  # another authority's certificate names no principal of Cilia
        raise BadConfig("tls", str(credentials), source="command line", reason=str(error.args[-1])) from error


def _system_user() -> Principal:
    name = re.sub(r"[^a-z0-9]+", "-", getpass.getuser().lower()).strip("-")
    return Principal(Role.ADMIN, name[:63].strip("-") or ANONYMOUS)
