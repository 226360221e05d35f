"""Runs :mod:`cilia.runtime.pki.applicant` as a process next to each agent, with fixed issuers."""

from pathlib import Path
from signal import SIGINT, SIGTERM

from msgspec import Struct

from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.pki.applicant import Applicant
from cilia.runtime.process.lifecycle import run_service, stop_on_signals, supervise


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
    applicant = Applicant(config.proof, config.directory)
    applicant.save(applicant.fetch(issuer))


async def keep_certificate_renewed(config: Config) -> None:
    """Poll an issuer until cancelled. After a failure, try the next issuer with backoff."""
    applicant = Applicant(config.proof, config.directory, config.period_seconds)
    await applicant.keep_renewed(lambda: config.issuers, Broadcast())


async def run(config: Config) -> None:
    """Keep the certificate current until the process receives a stop signal."""
    async with stop_on_signals(SIGTERM, SIGINT) as stop:
        await supervise({"certificate": lambda: keep_certificate_renewed(config)}, stop=stop)


if __name__ == "__main__":
    run_service("applicant", Config, run)
