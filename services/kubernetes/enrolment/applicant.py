"""Obtains and renews a node's TLS certificate. This process runs next to each agent.

It sends the current certificate to Cilia's certificate issuer, and stores the replacement if it
gets one. The agent reads the new files at its next TLS handshake. The files stay on the node, so an
agent can restart while no issuer is available.
"""

import asyncio
import logging
import os
import random
import ssl
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import Final

import msgspec
from msgspec import Struct

from cilia.concurrency.backoff import Backoff
from cilia.contracts.installation import ENROLMENT_PATH
from cilia.diagnostics.logs import LogConfig
from cilia.errors import Unavailable
from cilia.files.disk import replace_file, sync_files
from cilia.net.tls import CA_FILE, CERTIFICATE, KEY, KeyPair
from cilia.process.lifecycle import run_service, stop_on_signals, supervise

log = logging.getLogger(__name__)

REQUEST_SECONDS: Final = 5.0
_FILES: Final = (CA_FILE, CERTIFICATE, KEY)


class Config(Struct, frozen=True, kw_only=True):
    """The applicant fetches and renews a node's certificate on Kubernetes. The Helm chart
    runs it.
    """

    issuers: tuple[str, ...]
    """Addresses of the issuers, each as ``host:port``."""
    proof: Path = Path("/enrolment")
    """Directory with the pod's service account ``token``, and the ``ca.crt`` that verifies the
    issuers.
    """
    directory: Path = Path("/var/lib/cilia/tls")
    """Directory to which the node's ``ca.crt``, ``tls.crt`` and ``tls.key`` are written."""
    period_seconds: float = 120.0
    """Maximum interval at which an issuer is asked whether the node needs a new certificate, for
    example because its Node was recreated.
    """
    log: LogConfig = LogConfig()


def request_certificate(config: Config, issuer: str) -> None:
    """Send the node's certificate to an issuer, and store any replacement. This call blocks.

    Raises:
        Unavailable: The issuer does not respond, or rejects the request.
    """
    try:
        headers = {"Authorization": f"Bearer {(config.proof / 'token').read_text().strip()}"}
        trust = ssl.create_default_context(cafile=config.proof / CA_FILE)
        connection = HTTPSConnection(issuer, timeout=REQUEST_SECONDS, context=trust)
        try:
            connection.request("POST", ENROLMENT_PATH, _usable_certificate(config), headers)
            response = connection.getresponse()
            body = response.read()
        finally:
            connection.close()
        if response.status == HTTPStatus.OK:
            _save_files(config.directory, msgspec.json.decode(body, type=dict[str, bytes]))
        elif response.status != HTTPStatus.NO_CONTENT:
            raise Unavailable(f"the certificate issuer at {issuer}", body.decode(errors="replace"))
    except (OSError, HTTPException) as error:
        raise Unavailable(f"the certificate issuer at {issuer}", str(error)) from error


def _usable_certificate(config: Config) -> bytes:
    """Return the node's certificate; nothing if its files are damaged or trust other
    authorities than the cluster does, so that the issuer sends new files.
    """
    try:
        pair = KeyPair(*((config.directory / name).read_bytes() for name in _FILES))
        pair.context()
    except (OSError, ValueError):
        return b""
    return pair.certificate if pair.authorities == (config.proof / CA_FILE).read_bytes() else b""


def _save_files(directory: Path, files: dict[str, bytes]) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name in _FILES:
        replace_file(directory / name, files[name])
    sync_files(directory / name for name in _FILES)
    log.info("received a new certificate for this node")


async def keep_certificate_renewed(config: Config) -> None:
    """Poll an issuer until cancelled. After a failure, try the next issuer with backoff."""
    backoff, turn = Backoff(0.2, 10.0), random.randrange(len(config.issuers))
    while True:
        try:
            await asyncio.to_thread(request_certificate, config, config.issuers[turn % len(config.issuers)])
        except Unavailable as error:
            log.warning("failed to fetch or renew this node's certificate, will retry: %s", error)
            turn += 1
            await backoff.sleep()
        else:
            backoff.reset()
            await asyncio.sleep(config.period_seconds * random.uniform(0.5, 1))


async def run(config: Config) -> None:
    """Keep the certificate current until the process receives a stop signal."""
    os.umask(0o077)
    async with stop_on_signals(SIGTERM, SIGINT) as stop:
        await supervise({"certificate": lambda: keep_certificate_renewed(config)}, stop=stop)


if __name__ == "__main__":
    run_service("applicant", Config, run)
