"""Tests address pools, reserved and fixed addresses, and drained nodes, with permissions
enabled.
"""

import json
import os
import re
from collections.abc import Iterator
from ipaddress import ip_address, ip_network

import pytest

from cilia.cli.localcluster.agent_client import AgentUnreachable
from cilia.cli.localcluster.layout import Layout
from cilia.contracts.agent import LocalEndpoints
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Refused
from laboratory.cluster import LocalCluster
from laboratory.command_line import cilia
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.wait import block_until

pytestmark = pytest.mark.cluster
BLUE, RESERVED = "10.245.0.0/24", "10.244.9.0/26"
CHOSEN = "10.244.9.9"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    settings = {
        "pools": ",".join((*Layout("any").pools, f"blue={BLUE}/28", "tiny=10.246.0.0/28+10.247.0.0/24/28")),
        "reserved": RESERVED,
        "excluded": "10.244.9.10",
    }
    watching = {"certificate-days": "100000", "round-seconds": "1"}
    started = LocalCluster.up(
        f"pools-{os.getpid()}",
        nodes=2,
        secure=True,
        service_settings={"ipam": settings, "operator": watching},
        forks=True,
    )
    yield started
    started.down()


def ask(cluster: LocalCluster, *words: str) -> tuple[int, str]:
    answer = cilia("--cluster", cluster.layout.name, *words)
    return answer.returncode, answer.stdout + answer.stderr


async def test_pod_from_namespace_selected_ip_pool_is_reachable_across_nodes(cluster: LocalCluster) -> None:
    chosen = {"cilia.io/pool": "blue"}
    web = cluster.pod("node1", "team", "web", {"app": "web"}, namespace_labels=chosen)
    plain = cluster.pod("node1", "shop", "web", {"app": "web"})
    client = cluster.pod("node2", "shop", "client", {"app": "client"})
    assert ip_address(web.ipv4) in ip_network(BLUE)
    assert ip_address(plain.ipv4) in ip_network("10.244.0.0/16")
    async with await serve_tcp(web, 80):
        assert await reaches_tcp(client, web.ipv4, 80)
        assert await reaches_tcp(plain, web.ipv4, 80)
    with pytest.raises(Refused, match="no such IPv4 pool"):
        cluster.pod("node1", "team", "odd", {"cilia.io/pool": "red"})


async def test_pods_in_cidr_added_to_ip_pool_have_connectivity(cluster: LocalCluster) -> None:
    chosen = {"cilia.io/pool": "tiny"}
    first = cluster.pod("node1", "grown", "first", {"app": "web"}, namespace_labels=chosen)
    web = cluster.pod("node2", "grown", "web", {"app": "web"}, namespace_labels=chosen)
    client = cluster.pod("node1", "shop", "grown-client", {"app": "client"})
    assert ip_address(first.ipv4) in ip_network("10.246.0.0/28")
    assert ip_address(web.ipv4) in ip_network("10.247.0.0/24")
    async with await serve_tcp(web, 80):
        assert await reaches_tcp(first, web.ipv4, 80)
        assert await reaches_tcp(client, web.ipv4, 80)
    code, shown = ask(cluster, "ipam", "show")
    assert code == 0
    assert re.search(r"^tiny +10\.246\.0\.0/28,10\.247\.0\.0/24 +2/17 ", shown, re.M), shown


def test_requested_fixed_ip_is_reusable_by_replacement_pod(cluster: LocalCluster) -> None:
    first = cluster.pod("node1", "shop", "db", {"app": "db"}, addresses=(CHOSEN,))
    assert first.ipv4 == CHOSEN
    for reason, node, address in (
        ("belongs to node node1", "node2", "10.244.9.11"),
        ("another pod on this node", "node1", CHOSEN),
        ("excludes it", "node1", "10.244.9.10"),
    ):
        with pytest.raises(Refused, match=reason):
            cluster.pod(node, "shop", "other", {"app": "db"}, addresses=(address,))
    cluster.pods.remove(first)
    first.delete()
    assert cluster.pod("node1", "shop", "db-2", {"app": "db"}, addresses=(CHOSEN,)).ipv4 == CHOSEN


def blocks_of(cluster: LocalCluster, node: str) -> set[str]:
    rows = json.loads(ask(cluster, "node", "list", "-o", "json")[1])
    return next(set(row["pod_cidrs"]) for row in rows if row["name"] == node)


def test_agent_started_without_nats_keeps_addresses_of_all_ip_pools(cluster: LocalCluster) -> None:
    """See cilium/cilium#26668 and #46678: what wasn't read yet was given back."""

    def pods(name: str) -> list[str]:
        return [
            cluster.pod("node2", f"{name}-{pool}", name, {"app": "web"}, namespace_labels={"cilia.io/pool": pool}).ipv4
            for pool in ("default", "blue", "tiny")
        ]

    former, before = pods("before"), blocks_of(cluster, "node2")
    cluster.kill("nats")
    cluster.kill("agent/node2")
    cluster.start("agent/node2", wait=False)
    block_until(lambda: set(former) <= listed(cluster, "node2"))
    cluster.start("nats")
    block_until(lambda: not any(cluster.problems().values()))
    later = pods("after")
    assert len({*former, *later}) == 6
    assert blocks_of(cluster, "node2") >= before
    assert ask(cluster, "ipam", "check")[0] == 0


def listed(cluster: LocalCluster, node: str) -> set[str]:
    """Return the addresses of a node's pods as its agent knows them; none while it starts."""
    try:
        answer = cluster.agent_call(node, "endpoint-list", Empty(), LocalEndpoints)
    except AgentUnreachable:
        return set()
    return {endpoint.ipv4 for endpoint in answer.endpoints}


def test_drained_node_rejects_new_pods_until_undrained(cluster: LocalCluster) -> None:
    code, said = ask(cluster, "node", "drain", "node2")
    assert (code, "accepts no new pods" in said) == (0, True), said
    with pytest.raises(Refused, match="cilia node undrain node2"):
        cluster.pod("node2", "shop", "late", {"app": "web"})
    assert "drained" in ask(cluster, "node", "list")[1]
    assert ask(cluster, "node", "undrain", "node2")[0] == 0
    cluster.pod("node2", "shop", "late", {"app": "web"})


def test_cli_lists_ip_pools_and_finds_no_ipam_inconsistency(cluster: LocalCluster) -> None:
    code, shown = ask(cluster, "ipam", "show")
    assert (code, BLUE in shown, RESERVED in shown) == (0, True, True), shown
    assert ask(cluster, "ipam", "check")[0] == 0


def test_cilia_status_lists_every_certificate_expiring_soon(cluster: LocalCluster) -> None:
    everybody = {
        "ipam",
        "identity",
        "policy",
        "recorder",
        "operator",
        "loadbalancer",
        "agent.node1",
        "agent.node2",
        "nats",
        "etcd",
    }

    def named() -> set[str]:
        return set(
            re.findall(
                r"^certificate +WARNING +(\S+): its certificate expires on", ask(cluster, "status")[1], re.MULTILINE
            )
        )

    block_until(lambda: named() == everybody)
