"""The agent's subsystem with a real replica, and scripted tables and secrets."""

import asyncio
import signal
import ssl
from types import SimpleNamespace
from unittest.mock import DEFAULT, AsyncMock, Mock

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import AwaitSecrets
from cilia.contracts.gateway_denials import POLICY_GATEWAY_DENIALS, AwaitDenials, DenialGroup, Denials
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.gateways import AwaitGateway, GatewayKey, GatewayPart, gateway_shard
from cilia.contracts.ids import REVISIONS
from cilia.contracts.secrets import Secret, SecretsFetched
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import Node, PodAddresses, PodKey
from cilia.runtime.errors import Unavailable
from cilia.table.subscriber import TableSubscriber
from laboratory.certificates import self_signed
from laboratory.gateway.replica import local_pod
from laboratory.wait import wait_until
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.balancer.eligibility import Place
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.gateway import subsystem
from services.agent.features.proxy.settings import ProxyConfig
from tests.fakes.clock import end
from tests.gateway.replica.clients import get, status_of
from tests.gateway.replica.parts import BASE, WEB, listener

GATEWAY = "shop/cilium-gateway-web"
POD = replace(local_pod(), identity=300, labels=tuple(map(str, replica_labels(GATEWAY))))
PARTS = BASE | {"https": listener(443, "shop/tls")}


class Agent:
    def __init__(self):
        self.bus, self.pods = AsyncMock(subjects=Subjects("c"), connected=True), Endpoints([POD])
        self.balancer = AsyncMock(directory=ServiceDirectory(), place=Place("n"))
        self.table = Mock(TableSubscriber, **{"sequence.return_value": 7, "has_unread.return_value": False})
        self.table.rows.return_value = {GatewayKey(GATEWAY, name): GatewayPart(each) for name, each in PARTS.items()}
        self.table.changes.return_value = AsyncMock()
        self.nodes = Mock(TableSubscriber)
        self.balancer.sequence_of = lambda _: 7
        self.bus.call.side_effect = lambda call, *_, **__: (
            Denials(7, "", ()) if call is POLICY_GATEWAY_DENIALS else DEFAULT
        )

    def start(self):
        config, flows = (
            SimpleNamespace(node="n", proxy=ProxyConfig()),
            Mock(gateway_flows=lambda: Mock(run=AsyncMock())),
        )
        self.gateways = subsystem.GatewaySubsystem(
            config,
            SimpleNamespace(bus=self.bus, tables=SimpleNamespace(nodes=self.nodes)),
            self.pods,
            self.balancer,
            flows,
        )
        self.task = asyncio.create_task(self.gateways.loops()["gateways"]())

    def set_backend(self, port):
        service = Service(1, 1, ServiceType.CLUSTER_IP, (ServicePort("", 6, 80),), (), has_backends=True)
        self.balancer.directory.feed_services({WEB.service: service}, ())
        self.balancer.directory.replace_backends(
            WEB.service, {BackendKey(WEB.service, "127.0.0.1", (port,)): Backend(1)}
        )
        self.balancer.directory.flush_changes(1)

    def renew_certificate(self):
        self.bus.call.return_value = SecretsFetched(1, ((1, Secret("shop/tls", items := self_signed("a.test"))),))
        return items["tls.crt"].decode()

    async def wait(self, seconds=30):
        return (await self.gateways._await_gateway(AwaitGateway(GATEWAY, 7, seconds))).replicas[0]


@pytest.fixture
async def agent(new_replica, monkeypatch):
    await new_replica.disconnect()
    agent = Agent()
    monkeypatch.setattr(subsystem, "TableSubscriber", lambda *_: agent.table)
    agent.set_backend(8001)
    agent.renew_certificate()
    agent.start()
    await wait_until(lambda: agent.gateways.is_ready(POD.id), seconds=60)
    yield agent
    await end(agent.task)


async def test_waits_cover_backends_and_keys_and_name_a_frozen_replica(agent, new_replica):
    agent.set_backend(8002)
    found = await agent.wait()
    assert (found.sequence, found.obstacle, await get("/app", 443)) == (7, "", (200, "8002"))
    renewed = agent.renew_certificate()
    await agent.gateways.await_secrets(AwaitSecrets(("shop/tls",)))
    assert ssl.get_server_certificate(("127.0.0.1", 443)) == renewed
    new_replica.process.send_signal(signal.SIGSTOP)
    assert "not confirmed" in (await agent.wait(0.5)).obstacle


async def test_restarted_agent_without_secrets_leaves_the_key_and_sends_backends(agent):
    await end(agent.task)
    agent.bus.call.side_effect = Unavailable("policy", "it is down")
    agent.set_backend(8002)
    agent.start()
    await wait_until(lambda: len(agent.gateways.warnings()) == 2)
    secret, denials = agent.gateways.warnings()
    assert "could not be fetched" in secret
    assert "may lack changes of policy" in denials
    assert ((await agent.wait()).obstacle, await get("/app", 443)) == ("", (200, "8002"))


async def test_new_backend_waits_for_the_denials_but_a_removal_does_not(agent):
    async def respond_late(*_, **__):
        await may_respond.wait()
        return Denials(8, "")

    async def is_removed():
        return await status_of("/app") == 503

    may_respond, agent.bus.call.side_effect = asyncio.Event(), respond_late
    agent.balancer.sequence_of = lambda _: 8
    agent.set_backend(8002)
    await wait_until(is_removed)
    may_respond.set()
    assert ((await agent.wait()).obstacle, await get("/app")) == ("", (200, "8002"))


async def test_pod_of_an_absent_node_stays_denied_after_etcd_is_rebuilt(agent, monkeypatch):
    async def confirm(revision, *groups, seconds=30):
        agent.bus.call.side_effect = lambda call, *_, **__: Denials(revision, str(revision), groups)
        return (await agent.gateways._await_denials(AwaitDenials(revision, seconds))).obstacle

    def set_node(revision, **fields):
        agent.nodes.sequence.return_value = revision
        agent.nodes.rows.return_value = {"m": Node("m", "", pod_cidrs=("127.0.0.0/24",), **fields)}

    denials = agent.gateways._gateways[GATEWAY]._denials
    monkeypatch.setattr(denials, "_load_addresses", AsyncMock())
    denials.clients.put_pod(PodKey(400, "m", 1), PodAddresses("127.0.0.1"))
    set_node(7)
    assert (await confirm(8, DenialGroup((400,), ("shop/web:80:tcp",))), await status_of("/app")) == ("", 403)
    assert "still loading" in await confirm(REVISIONS + 1, seconds=1)  # the nodes are of the old history
    assert await status_of("/app") == 403
    set_node(REVISIONS + 1, is_absent=True)
    assert (await confirm(REVISIONS + 2), await status_of("/app")) == ("", 403)
    set_node(REVISIONS + 3)
    assert await confirm(REVISIONS + 3) == ""
    await wait_until(lambda: is_allowed("/app"))


async def is_allowed(path):
    return await status_of(path) == 200


async def test_agent_forgets_a_gateway_with_its_last_replica(agent):
    agent.pods.put(replace(POD, disconnecting=True))
    await wait_until(lambda: agent.bus.unsubscribe.called and not agent.balancer.directory.service_changed)
    agent.table.drop_shard.assert_called_once_with(gateway_shard(GATEWAY))
    assert agent.gateways.is_ready(POD.id) is None


@pytest.mark.parametrize("deleted", ["gateway", "replica"])
async def test_wait_for_a_refused_secret_ends_when_its_user_is_deleted(agent, deleted):
    agent.bus.call.reset_mock()
    agent.bus.call.return_value = SecretsFetched(2, denied=("shop/tls",))
    waiting = asyncio.create_task(agent.gateways.await_secrets(AwaitSecrets(("shop/tls",))))
    await wait_until(lambda: agent.bus.call.called)
    assert not waiting.done()
    if deleted == "gateway":
        keys, agent.table.rows.return_value = agent.table.rows.return_value, {}
        agent.gateways._gateways[GATEWAY].touch_parts(keys)
    else:
        agent.pods.put(replace(POD, disconnecting=True))
    await waiting
    assert await get("/app", 443) == (200, "8001")
