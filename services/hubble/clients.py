"""Decides from a client's TLS certificate whether it may read flows from the hubble component.

A valid signature is not enough: the CA also signs node certificates, and neither a node nor a
revoked user may read other nodes' flows.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from cilia.contracts.principals import PEOPLE, read_principal
from cilia.runtime.net.tls import common_name
from cilia.runtime.pki.revoked import RevokedSerials


class Clients:
    """Checks the role and revocation of client certificates that the TLS handshake has verified."""

    def __init__(self, directory: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._revoked = RevokedSerials(directory, clock)

    def why_refused(self, certificate: Mapping[str, Any] | None) -> str:
        """Return the reason for refusing a client, or an empty string if it is admitted."""
        if not certificate:
            return "a client certificate is required"
        name = common_name(certificate)
        with suppress(ValueError):  # a third-party CA may use names that are not Cilia's principals
            if read_principal(name).role not in PEOPLE:
                return f"{name} is neither an admin nor an observer, so its certificate does not permit reading flows"
        return f"the certificate of {name} is revoked" if int(certificate["serialNumber"], 16) in self._revoked else ""
