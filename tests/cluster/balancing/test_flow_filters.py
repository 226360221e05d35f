"""Tests that a filter by Service finds its flows on every node, however they were balanced."""

import json
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from functools import partial
from typing import Any

import pytest

from cilia.cli.localcluster.mesh import routing_of
from laboratory.balancing.clients import Flow, Target, ask
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind

CLOSED = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: shop}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Ingress]}
"""


def observe(policies: Policies, since: datetime, options: str) -> list[dict[str, Any]]:
    run = policies.cilia("observe", "--since", since.isoformat(), "-o", "json", *options.split())
    assert run.returncode == 0, run.stderr
    return [*map(json.loads, run.stdout.splitlines())]


@pytest.mark.parametrize(("mode", "sockets"), [("snat", "node"), ("dsr", "pods")])
def test_service_filter_finds_all_flows_and_drops(site: Site, policies: Policies, mode: str, sockets: str) -> None:
    with ExitStack() as stack:
        if sockets == "pods":
            site.cluster.restart("agent/node1", settings={"balancer-sockets": sockets})
            stack.callback(site.cluster.restart, "agent/node1")
        ways = site.ways(site.expose(mode, {"forwarding-mode": mode}, selector={"name": "web2"}))
        find = partial(observe, policies, datetime.now(UTC))
        for way in ways:
            ask(*way)
        policies.apply(CLOSED)
        datagrams = [stack.enter_context(closing(Flow(*way))) for way in ways if way.target.protocol == "udp"]
        for each in datagrams:
            each.socket.send(b"x")
        block_until(lambda: len(find(f"--to-service shop/{mode} --drops --protocol udp")) == len(datagrams))
        assert len(find("--policy shop/closed --protocol udp")) == len(datagrams)
        assert find(f"--port {TARGET_PORT} --not --service shop/{mode}") == []
        block_until(lambda: "denied" in policies.cilia("flows", "--to-service", f"shop/{mode}").stdout)


def test_service_filter_finds_drop_at_unused_port_but_no_direct_flow(site: Site, policies: Policies) -> None:
    address = site.targets(site.expose(), Kind.CLUSTER_IP)[0].address
    find = partial(observe, policies, datetime.now(UTC))
    ask(site.client, Target(site.web[0].ipv4, TARGET_PORT, "tcp"))
    if routing_of(site.cluster) == "overlay":  # only the tunnel carries the mark of a direct flow
        ask(site.client, Target(site.web[1].ipv4, TARGET_PORT, "tcp"))
    with closing(Flow(site.client, Target(address, 9, "udp"))) as flow:
        flow.socket.send(b"x")
    block_until(lambda: find("--drops --to-port 9"))
    assert [each.get("reason") for each in find("--service shop/web")] == ["no-frontend"]
