"""Runs certificate issuers in the test process, each with a nats-server whose users it
configures.
"""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from cilia.bus import BusConfig, connect_bus
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.identify import identify
from cilia.runtime.pki.applicant import Applicant
from cilia.runtime.pki.directory import NATS_CONFIG
from cilia.runtime.process.lifecycle import supervise
from laboratory.programs.servers import Server, free_port, start_nats
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.enrolment.config import Config
from services.kubernetes.enrolment.issuer import EnrolmentServer, Issuer
from tests.fakes.clock import end

NAMESPACE = "cilia-system"


@dataclass(frozen=True)
class RunningIssuer:
    config: Config
    nats: Server

    @property
    def users(self) -> str:
        return (self.config.directory / "nats" / NATS_CONFIG).read_text()

    async def enrol(self, node: Path, token: str) -> Path:
        """Apply once for a node, whose files are in a directory; return its credentials."""
        (node / "token").parent.mkdir(exist_ok=True)
        (node / "token").write_text(token)
        (node / "ca.crt").write_bytes((self.config.directory / "nats" / "ca.crt").read_bytes())
        applicant = Applicant(node, node / "tls")
        applicant.save(await asyncio.to_thread(applicant.fetch, self.config.listen))
        return applicant.directory

    async def lets_in(self, credentials: Path) -> bool:
        """Tell whether the bus takes credentials; it is told to read its users first."""
        os.kill(self.nats.pid, signal.SIGHUP)
        bus = BusConfig(urls=(self.nats.url,), tls=credentials, connect_seconds=0.5)
        try:
            async with connect_bus(bus, cluster=self.config.cluster, name=str(identify(credentials))):
                return True
        except Unavailable:
            return False


def settings(directory: Path) -> Config:
    return Config(
        namespace=NAMESPACE,
        hosts=("127.0.0.1",),
        listen=f"127.0.0.1:{free_port()}",
        nats_urls="nats://127.0.0.1:4222",
        cluster="local",
        directory=directory,
    )


async def run_issuer(kubeconfig: Path, config: Config) -> None:
    """Run the manager's loops that belong to the issuer, with a short interval of renewal."""

    async def renew() -> None:
        while True:
            with suppress(Unavailable):
                await issuer.refresh_credentials(config)
            await asyncio.sleep(0.3)

    async with connect_api(ApiConfig(kubeconfig=str(kubeconfig))) as client:
        issuer = Issuer(client, config)
        loops = {"nodes": issuer.nodes.run, "renewal": renew, "nats users": issuer.sync_nats_users}
        await supervise({**loops, "requests": EnrolmentServer(client, config, issuer).serve}, stop=asyncio.Event())


@asynccontextmanager
async def running_issuer(kubeconfig: Path, directory: Path) -> AsyncIterator[RunningIssuer]:
    config = settings(directory)
    running, users = asyncio.create_task(run_issuer(kubeconfig, config)), directory / "nats" / NATS_CONFIG
    try:
        await wait_until(lambda: running.done() or users.exists())
        assert not running.done(), running.exception()
        with start_nats(directory, ("-c", str(users))) as nats:
            await wait_until(lambda: listens(config.listen))
            yield RunningIssuer(config, nats)
            assert not running.done(), running.exception()
    finally:
        await end(running)


async def listens(address: str) -> bool:
    host, _, port = address.partition(":")
    try:
        _, writer = await asyncio.open_connection(host, port)
    except OSError:
        return False
    writer.close()
    return True
