"""Tests the commands for host policy against real components, with a scripted agent."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass

import msgspec
import pytest
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus.rpc.calls import serve_node
from cilia.client.session import Session
from cilia.contracts import host_policy as hosts
from cilia.contracts.flows import DistinctFlow, FlowPeer, PolicyVerdict, RecordFlows, ShadowVerdicts
from cilia.contracts.host_policy import GuardedFlow, HostConnection, HostFirewall, HostReport, HostState
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.loadbalancer import GetObjects, ObjectsGot
from cilia.contracts.messages import Empty
from cilia.flows.relay.live import in_background
from laboratory import command_line
from laboratory.programs.services import Harness
from laboratory.requests import address_of, ask, publish, register
from tests.unit.model.policy.host_rules import host_policy, on_port

N1, ADDRESS, ADMIN = NodeName("n1"), "192.168.0.1", "192.0.2.7"
ON_N1 = {"kubernetes.io/hostname": "n1"}
SSH = host_policy("ssh", ON_N1, ingress=[on_port(22, fromCIDR=["192.0.2.0/24"])])
CLOSED = host_policy("ssh", ON_N1, ingress=[{}])
NODE_PORT = """
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop},
 spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}}
"""


@dataclass
class Cluster:
    """The components, and the response of the agent of n1."""

    stage: Harness
    firewall: HostFirewall

    async def cilia(self, words: str, text: str = "", code: int = 0) -> str:
        """Run the command line, and return stdout, followed by stderr unless it prints JSON."""
        target = ("--nats", self.stage.nats.url, "--cluster", self.stage.cluster)
        done = await asyncio.to_thread(command_line.cilia, *target, *words.split(), text=text)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + ("" if "-o json" in words else done.stderr)

    async def inspect(self, _: hosts.InspectHost) -> HostFirewall:
        return self.firewall

    def connect(self, *clients: tuple[str, int]) -> None:
        opened = tuple(HostConnection(False, 6, ADDRESS, port, address, 40000) for address, port in clients)
        self.firewall = replace(self.firewall, connections=opened)

    async def reach(self, state: HostState, reason: str = "") -> None:
        """Wait for a new version of the policy ``ssh``, and report a state for it."""
        session = Session(self.stage.bus, self.stage.cluster)
        confirmed = self.firewall.report.confirmed if self.firewall.report else Identity(0)
        async with asyncio.timeout(10):
            while True:
                row = (await session.read(hosts.HOST_ASSIGNMENTS)).get(N1)
                if row and row.wanted != confirmed and any(key.endswith("/ssh") for key in row.policies):
                    break
                await asyncio.sleep(0.05)
        enforced = confirmed if state is HostState.ROLLED_BACK else row.wanted
        report = HostReport(
            N1, state, row.wanted if state is HostState.CONFIRMED else confirmed, row.wanted, row.attempt, reason
        )
        await self.stage.bus.call(hosts.POLICY_HOST_REPORT, report)
        self.firewall = replace(self.firewall, report=report, enforced=enforced)

    async def record(self, address: str, port: int) -> None:
        ends = FlowPeer(Reserved.WORLD_IPV4, address=address), FlowPeer(Reserved.HOST, is_host_subject=True)
        report = RecordFlows(N1, (DistinctFlow(*ends, 6, port, PolicyVerdict.AUDITED, False),))
        await ask(self.stage.bus, "recorder", "record", report, Empty)


@pytest.fixture
async def cluster(stage: Harness) -> AsyncIterator[Cluster]:
    guards = (GuardedFlow("the bus", False, 6, 4222, "192.168.0.2/32"),)
    made = Cluster(stage, HostFirewall(True, addresses=(ADDRESS,), guards=guards, listening=((6, 22),)))
    async with AsyncExitStack() as stack:
        for name in ("ipam", "identity", "recorder", "loadbalancer"):
            await stack.enter_async_context(stage.inside(name))
        await stack.enter_async_context(stage.inside("policy", host_firewall="true"))
        calls = hosts.AGENT_HOST_FIREWALL.handled_by(made.inspect)
        await stack.enter_async_context(in_background(serve_node(stage.bus, N1, calls)))
        await register(stage.bus, N1, ADDRESS, has_host_firewall=True)
        other = await register(stage.bus, "n2", "192.168.0.2", has_host_firewall=True)
        await publish(stage.bus, "n2", 1, other.incarnation, "k8s:app=web", "k8s:io.kubernetes.pod.namespace=shop")
        await ask(stage.bus, "policy", "hosts", hosts.ListHosts(), hosts.HostsListed)
        await ask(stage.bus, "loadbalancer", "get", GetObjects(), ObjectsGot)
        yield made


async def test_changes_that_cut_open_connections_need_force(cluster: Cluster) -> None:
    cluster.connect((ADMIN, 22), ("192.168.0.2", 4222), ("192.168.0.2", 80), (address_of("n2", 1), 81))
    refused = await cluster.cilia("policy apply -f -", CLOSED, code=1)
    assert f"{ADMIN} -> n1 22/TCP (1 connection): no rule allows it" in refused
    assert [each in refused for each in ("n2 -> n1 80/TCP", "  shop/", "4222")] == [True, True, False]
    assert "--force" in await cluster.cilia("apply -f -", f"{CLOSED}\n---{NODE_PORT}", code=1)
    assert "22/TCP" in await cluster.cilia("policy apply -f - --dry-run=server", CLOSED)
    rules = [on_port(80, fromEntities=["remote-node"]), on_port(81, fromEndpoints=[{"matchLabels": {"app": "web"}}])]
    forced = await cluster.cilia("policy apply -f - --force", host_policy("base", ON_N1, ingress=rules))
    assert forced.count(" -> ") == 1
    assert "created" in await cluster.cilia("policy apply -f -", SSH)
    await cluster.reach(HostState.CONFIRMED)
    for words in ("policy delete ssh", "policy undo"):
        assert f"{ADMIN} -> n1 22/TCP" in await cluster.cilia(words, code=1)
    await cluster.cilia("policy delete ssh base")


async def test_deleting_a_manual_policy_asks_for_confirmation(cluster: Cluster) -> None:
    manual = json.loads(host_policy("manual", ON_N1, ingress=[on_port(22)]))
    manual["metadata"]["annotations"] = {hosts.CONFIRM: "manual"}
    await cluster.cilia("policy apply -f -", f"{CLOSED}\n---\n{json.dumps(manual)}")
    assert "run 'cilia policy confirm'" in await cluster.cilia("policy delete manual")


async def test_explain_follows_the_enforced_version_guards_and_frontends(cluster: Cluster) -> None:
    await cluster.cilia("apply -f -", f"{SSH}\n---{NODE_PORT}")
    await cluster.reach(HostState.CONFIRMED)
    await cluster.cilia("policy apply -f - --confirm", CLOSED)
    await cluster.reach(HostState.PROBATION)
    assert "a rollback would allow" in await cluster.cilia(f"policy explain {ADMIN} n1 22 --expect denied")
    assert json.loads(await cluster.cilia("policy hosts n1 -o json"))[0]["host"]["awaits_author"]
    await cluster.reach(HostState.ROLLED_BACK, "it cut SSH")
    explained = await cluster.cilia(f"policy explain {ADMIN} {ADDRESS} 22 --expect allowed")
    assert "rolled back the stored host policies (it cut SSH)" in explained
    assert "the stored policies would deny" in explained
    assert "guarded flow: the bus" in await cluster.cilia("policy explain n2 n1 4222 --expect allowed")
    assert "unless host_firewall_frontends" in await cluster.cilia(f"policy explain {ADMIN} n1 30080 --expect allowed")
    cluster.firewall = replace(cluster.firewall, covers_frontends=True)
    await cluster.cilia(f"policy explain {ADMIN} {ADDRESS} 30080 --expect denied")
    assert "the bus: 4222/TCP from 192.168.0.2/32" in await cluster.cilia("policy hosts n1")
    assert "retried   n1" in await cluster.cilia("policy confirm")


async def test_generated_firewall_is_shadowed_and_promotion_lists_recorded_flows(cluster: Cluster) -> None:
    for address, port in ((ADMIN, 22), (ADMIN, 23), ("198.51.100.9", 22)):
        await cluster.record(address, port)
    words = "policy generate --from-flows --node n1 --trust 192.0.2.0/24 -o json"
    (policy,) = json.loads(await cluster.cilia(words))["policies"]
    assert policy["spec"]["ingress"] == [on_port(22, fromCIDR=["192.0.2.0/24"])]
    await cluster.cilia("policy apply -f - --shadow", json.dumps(policy))
    assert "2 flows newly denied" in await cluster.cilia("policy shadow host-n1")
    assert "198.51.100.9 -> n1 22/TCP (1 time)" in await cluster.cilia("policy promote host-n1", code=1)
    bus, messages = cluster.stage.bus, asyncio.Queue[Msg]()
    async with bus.subscribed(bus.subjects.shadow(), messages.put), asyncio.timeout(10):
        await cluster.record("198.51.100.10", 22)
        (verdict,) = msgspec.json.decode((await messages.get()).data, type=ShadowVerdicts).verdicts
    assert (verdict.allowed, verdict.would_be) == (True, False)
    assert ON_N1.items() <= set(verdict.flow.destination.node_labels)
