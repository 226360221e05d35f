"""A command's session follows the servers that Kubernetes lists."""

import base64
from argparse import Namespace

import pytest

from cilia.cli.commands.session import open_session
from cilia.contracts.servers import Servers
from laboratory.wait import wait_until
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes

ARGUMENTS = Namespace(cluster="k8s", nats=None, tls=None, connect_seconds=30)


@pytest.fixture
def kubernetes(site, monkeypatch):
    url = site.nats("a").url
    files = {path.name: path.read_bytes() for path in site.tls.iterdir()} | {"cluster": b"local", "nats": url.encode()}
    secret = {name: base64.b64encode(data).decode() for name, data in files.items()}
    fake = Kubernetes(secrets={"cilia-admin": secret}, servers=Servers(epoch="a", nats=(url,)))
    monkeypatch.setattr("cilia.cli.commands.kubernetes.programs.subprocess.run", fake.run)
    monkeypatch.setattr("cilia.cli.commands.kubernetes.access.REFRESH_SECONDS", 0.01)
    return fake


async def test_session_leaves_a_healthy_server_for_the_new_epoch_after_an_api_failure(site, kubernetes):
    new = site.nats("b")
    async with open_session(ARGUMENTS) as session:
        kubernetes.failures["configmap/cilia-servers"] = "connection refused"
        kubernetes.servers = Servers(epoch="b", nats=(new.url,))
        await wait_until(lambda: session.bus.counters.reconnects)
        assert session.bus._client.connected_url.netloc == new.address


async def test_user_who_may_read_only_the_secret_can_connect(kubernetes):
    kubernetes.failures["configmap/cilia-servers"] = "forbidden"
    async with open_session(ARGUMENTS) as session:
        assert session.bus.connected
