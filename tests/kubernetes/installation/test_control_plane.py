"""NATS, etcd and the managers on three nodes, as the chart starts them, with real tokens."""

import asyncio
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from nats.aio.msg import Msg

from cilia.bus import BusConfig, connect_bus
from cilia.cli.commands.kubernetes.programs import NAMESPACE
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.identify import identify
from cilia.runtime.pki.applicant import Applicant
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from cilia.store.kvstore.errors import NotAuthorised
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.wait import block_until, wait_until
from tests.kubernetes.installation.pods import PORTS, Host, Installation
from tests.kubernetes.installation.tokens import add_node, token_of

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def installation(apiserver: ApiServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Installation]:
    with ExitStack() as stack:
        yield Installation(apiserver, tmp_path_factory.mktemp("hosts"), stack)


@pytest.fixture(scope="module")
def hosts(installation: Installation) -> list[Host]:
    hosts = [installation.add_node(number) for number in (1, 2, 3)]
    for host in hosts:
        installation.start(host, installation.schedule(host))
    block_until(lambda: len(installation.servers().etcd) == len(hosts), seconds=300)
    for host in hosts:
        host.mount_secret("cilia-trust", "proof")
        for port in ("issuer", "nats", "natsRoutes"):
            block_until(lambda: listens(host.address, PORTS[port]))  # noqa: B023
    return hosts


def listens(address: str, port: int) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex((address, port))


def enrol(host: Host, token: str, directory: Path) -> Path:
    (host.root / "proof/token").write_text(token)
    applicant = Applicant(host.root / "proof", directory)
    applicant.save(applicant.fetch(f"{host.address}:{PORTS['issuer']}"))
    return directory


def join(host: Host, node: str, directory: Path) -> Path:
    """Return the credentials of a new node, once the issuer has heard of it."""
    add_node(host.apiserver, node)
    token = token_of(host.apiserver, node)

    def is_enrolled() -> bool:
        with suppress(Unavailable):
            enrol(host, token, directory)
        return directory.exists()

    block_until(is_enrolled)
    return directory


def bus_of(credentials: Path, *hosts: Host) -> BusConfig:
    return BusConfig(urls=tuple(f"nats://{host.address}:{PORTS['nats']}" for host in hosts), tls=credentials)


def test_certificate_issuer_accepts_only_tokens_of_live_agent_pods(
    hosts: list[Host], apiserver: ApiServer, tmp_path: Path
) -> None:
    assert str(identify(join(hosts[0], "a.example", tmp_path / "good"))) == "agent.a-example"
    unbound = apiserver.kubectl("create", "token", "cilia-agent", "-n", NAMESPACE, "--audience=cilia-issuer").strip()
    for token, reason in (
        (token_of(apiserver, "a.example", audience=""), "not valid for audience cilia-issuer"),
        (token_of(apiserver, "a.example", "cilia-kubernetes"), "to system:serviceaccount:cilia-system:cilia-kub"),
        (token_of(apiserver, "nowhere"), "there is no Node nowhere"),
        (unbound, "not bound to a pod on a node"),
        (apiserver.credentials.admin_token, "not valid for audience cilia-issuer"),
        ("forged", "not valid for audience cilia-issuer"),
    ):
        with pytest.raises(Unavailable, match=reason):
            enrol(hosts[0], token, tmp_path / "bad")
    dead = token_of(apiserver, "dead")
    apiserver.kubectl("delete", "pod", "cilia-agent.dead", "-n", NAMESPACE, "--force")
    add_node(apiserver, "dead")
    with pytest.raises(Unavailable, match="not valid for audience cilia-issuer"):
        enrol(hosts[0], dead, tmp_path / "bad")


def test_agent_certificate_is_rejected_as_nats_or_etcd_peer(hosts: list[Host], tmp_path: Path) -> None:
    def shake_hands(prefix: str, port: int) -> None:
        context = ssl.create_default_context(cafile=hosts[0].root / "pki/etcd/peers-ca.crt")
        context.load_cert_chain(f"{prefix}tls.crt", f"{prefix}tls.key")
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # in which a refusal is part of the handshake
        with socket.create_connection((hosts[0].address, port), 30) as plain:
            context.wrap_socket(plain, server_hostname=hosts[0].address).close()

    agent = join(hosts[0], "intruder", tmp_path / "agent")
    for port in (PORTS["natsRoutes"], PORTS["etcdPeers"]):
        shake_hands(f"{hosts[1].root}/pki/etcd/peers-", port)
        with pytest.raises(ssl.SSLError, match="ALERT"):
            shake_hands(f"{agent}/", port)


async def test_nats_etcd_and_certificate_issuing_survive_loss_of_one_of_three_nodes(
    hosts: list[Host], tmp_path: Path
) -> None:
    """The failing node is first in every server list. This test must be last in the module."""
    policy, keys = hosts[0].mount_secret("cilia-policy", "policy"), Keys("local")
    etcd = EtcdConfig(endpoints=tuple(f"{host.address}:{PORTS['etcd']}" for host in hosts), tls=policy)
    heard: list[bytes] = []

    async def note(message: Msg) -> None:
        heard.append(message.data)

    async def may_write(key: str) -> bool | None:
        try:
            await store.put(key, b"")
        except (NotAuthorised, Unavailable) as error:
            return False if isinstance(error, NotAuthorised) else None
        return True

    async def arrives(text: bytes) -> bool:
        with suppress(Unavailable):
            await agent.publish(agent.subjects.ack(NodeName("first")), text)
        return text in heard

    async def is_guarded() -> bool:
        return (await may_write(f"{keys.policies}a"), await may_write(f"{keys.nodes}a")) == (True, False)

    first = await asyncio.to_thread(join, hosts[1], "first", tmp_path / "first")
    async with (
        connect_bus(bus_of(policy, hosts[2]), cluster="local", name="policy.a") as service,
        connect_bus(bus_of(first, *hosts[:2]), cluster="local", name="agent.first") as agent,
        connect_kvstore(etcd) as store,
    ):
        await service.subscribe(service.subjects.ack(), note)
        await wait_until(lambda: arrives(b"before"))
        await wait_until(is_guarded)
        hosts[0].processes.close()
        await wait_until(lambda: arrives(b"after"))
        await wait_until(is_guarded)
    later = await asyncio.to_thread(join, hosts[1], "later", tmp_path / "later")
    async with connect_bus(bus_of(later, hosts[0], hosts[2]), cluster="local", name="agent.later"):
        pass
