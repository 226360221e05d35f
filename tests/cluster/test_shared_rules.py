"""Tests a policy for all pods on real traffic, while resolved policy changes its form."""

import asyncio

import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.traffic import steady_udp
from cilia.contracts.tables import RESOLVED
from cilia.table.subscriber import TableSubscriber
from laboratory.traffic.echo_servers import serve_udp
from laboratory.wait import block_until
from tests.cluster.convergence import converge
from tests.cluster.prometheus import scrape
from tests.unit.agent.loops import running

pytestmark = pytest.mark.cluster

OPEN, CLOSED = 81, 90
POLICIES = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: all-pods}
spec:
  endpointSelector: {}
  ingress: [{fromEndpoints: [{matchLabels: {app: client}}], toPorts: [{ports: [{port: "%(shared)d"}]}]}]
  ingressDeny: [{fromEndpoints: [{matchLabels: {app: client}}], toPorts: [{ports: [{port: "%(own)d"}]}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: "%(own)d"}, {port: "%(other)d"}]}]}]
"""
VERSIONS = POLICIES % {"shared": OPEN, "own": CLOSED, "other": 1}, POLICIES % {"shared": 1, "own": 3, "other": OPEN}
"""Both allow OPEN and deny CLOSED. A mix of their layers can do the opposite."""


async def read_as_older_program(cluster, identity):
    with cluster.entered():
        async with connect_bus(BusConfig(urls=(cluster.layout.nats,)), cluster=cluster.layout.name, name="old") as bus:
            table = TableSubscriber(bus, RESOLVED, [str(identity)])
            async with asyncio.timeout(30), running(table.run):
                return (await anext(table.changes()))[0].upserts


async def test_verdicts_hold_through_switches_of_form_changes_and_an_agent_restart(cluster, policies):
    def is_shared():
        return bool(scrape(cluster, "policy")["cilia_policy_shared_form"].samples[0].value)

    def change_both_layers():
        for text in VERSIONS:
            policies.apply(text)

    def share_rules():
        cluster.restart("service/policy-1", settings={"shared-form-identities": "0", "flat-form-seconds": "10"})
        block_until(is_shared)
        change_both_layers()
        cluster.restart("agent/node2")
        cluster.pod("node2", "other", "new", {"app": "client"})
        change_both_layers()

    client, web = (
        cluster.pod("node1", "shop", "client", {"app": "client"}),
        cluster.pod("node2", "shop", "web", {"app": "web"}),
    )
    policies.apply(VERSIONS[1])
    servers = [await serve_udp(web, port) for port in (OPEN, CLOSED)]
    async with steady_udp(client, web.ipv4, OPEN) as allowed, steady_udp(client, web.ipv4, CLOSED) as denied:
        await asyncio.to_thread(share_rules)
        await converge(cluster)
        assert is_shared()
        rows = await read_as_older_program(cluster, web.endpoint.identity)
        assert not is_shared()
        await asyncio.to_thread(change_both_layers)
        await converge(cluster)
    for server in servers:
        server.close()
    assert OPEN in {each.key.port for each in rows}
    assert allowed.lost == 0 < allowed.received, allowed
    assert denied.received == 0 < denied.sent, denied
