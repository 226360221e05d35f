"""Obtains and renews a node's TLS certificate on Kubernetes.

It sends the current certificate to Cilia's certificate issuer, and stores the replacement if it
gets one. The agent reads the new files at its next TLS handshake. The files stay on the node, so an
agent can restart while no issuer is available.
"""

import asyncio
import logging
import random
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.installation import ENROLMENT_PATH
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import replace_file, sync_files
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY, KeyPair
from cilia.runtime.pki.client import post

log = logging.getLogger(__name__)

MAX_BACKOFF_SECONDS: Final = 10.0
_FILES: Final = (CA_FILE, CERTIFICATE, KEY)


@dataclass(frozen=True, slots=True)
class Applicant:
    """A node's side of the enrolment.

    Attributes:
        proof: Directory with the pod's ``token``, and the ``ca.crt`` that verifies the issuers.
        directory: Directory of the node's credentials.
        period_seconds: Maximum interval between two requests.
    """

    proof: Path
    directory: Path
    period_seconds: float = 120.0

    async def keep_renewed(self, issuers: Callable[[], Sequence[str]], changed: Broadcast) -> None:
        """Poll an issuer until cancelled.

        A change of the issuers cuts short a pending request or a backoff. It does not wake a node
        whose last request succeeded, because all nodes would then ask at the same time.
        """
        while True:
            if (files := await self._fetch_until_change(issuers, changed)) is None:
                continue
            try:
                await asyncio.to_thread(self.save, files)
            except OSError as error:
                log.warning("failed to store this node's certificate, will retry: %s", error)
                await asyncio.sleep(MAX_BACKOFF_SECONDS)
            else:
                await asyncio.sleep(self.period_seconds * random.uniform(0.5, 1))

    async def _fetch_until_change(
        self, issuers: Callable[[], Sequence[str]], changed: Broadcast
    ) -> dict[str, bytes] | None:
        await changed.wait_until(lambda: bool(issuers()))
        known = issuers()
        fetching = asyncio.create_task(self._fetch_with_retry(known), name="certificate request")
        outdated = asyncio.create_task(changed.wait_until(lambda: issuers() != known), name="issuers")
        try:
            await asyncio.wait((fetching, outdated), return_when=asyncio.FIRST_COMPLETED)
            return fetching.result() if fetching.done() else None
        finally:
            await cancel_all(fetching, outdated)

    async def _fetch_with_retry(self, issuers: Sequence[str]) -> dict[str, bytes]:
        backoff, turn = Backoff(0.2, MAX_BACKOFF_SECONDS), random.randrange(len(issuers))
        while True:
            try:
                return await asyncio.to_thread(self.fetch, issuers[turn % len(issuers)])
            except Unavailable as error:
                log.warning("failed to fetch or renew this node's certificate, will retry: %s", error)
            turn += 1
            await backoff.sleep()

    def fetch(self, issuer: str) -> dict[str, bytes]:
        """Send the node's certificate to an issuer, and return any new files. This call blocks.

        Raises:
            Unavailable: The issuer does not respond, or rejects the request.
        """
        try:
            headers = {"Authorization": f"Bearer {(self.proof / 'token').read_text().strip()}"}
            trust = ssl.create_default_context(cafile=self.proof / CA_FILE)
            status, body = post(issuer, ENROLMENT_PATH, self._usable_certificate(), trust, headers)
            if status == HTTPStatus.NO_CONTENT:
                return {}
            if status == HTTPStatus.OK:
                files = msgspec.json.decode(body, type=dict[str, bytes])
                return {name: files[name] for name in _FILES}
            reason = body.decode(errors="replace")
        except KeyError as error:
            reason = f"its response lacks {error}"
        except (OSError, HTTPException, ValueError, msgspec.DecodeError) as error:
            reason = str(error)
        raise Unavailable(f"the certificate issuer at {issuer}", reason)

    def _usable_certificate(self) -> bytes:
        """Return the node's certificate; nothing if its files are damaged or trust other
        authorities than the cluster does, so that the issuer sends new files.
        """
        try:
            pair = KeyPair(*((self.directory / name).read_bytes() for name in _FILES))
            pair.context()
        except (OSError, ValueError):
            return b""
        return pair.certificate if pair.authorities == (self.proof / CA_FILE).read_bytes() else b""

    def save(self, files: dict[str, bytes]) -> None:
        """Store the result of :meth:`fetch`. This call blocks."""
        if not files:
            return
        self.directory.mkdir(0o700, parents=True, exist_ok=True)
        for name, data in files.items():
            replace_file(self.directory / name, data, is_private=True)
        sync_files(self.directory / name for name in files)
        log.info("received a new certificate for this node")
