"""Tests socket load balancing for nodes and pods on a cluster. tests/bpf/sockets tests the hooks
alone.
"""

import errno
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing

import pytest

from laboratory.balancing.clients import REFUSED, SILENCE_SECONDS, SILENT, Flow, ask, outcome
from laboratory.balancing.manifests import TARGET_PORT, service
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind

AGENT = "agent/node1"
DENY_ALL = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nothing, namespace: shop}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
"""


@pytest.fixture
def stack(site: Site) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def backends_of(flows: Iterable[Flow]) -> set[str]:
    return {flow.ask().backend for flow in flows}


def errors_of(flows: Iterable[Flow]) -> set[int]:
    return {flow.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) for flow in flows}


def test_host_sockets_are_destroyed_before_backend_removal_is_acknowledged(site: Site, stack: ExitStack) -> None:
    """Sockets connected to a removed backend are destroyed, and new connections are refused."""
    targets = site.targets(site.expose(selector={"name": "web2"}), Kind.CLUSTER_IP)
    own = [each._replace(address=site.web[1].addresses[each.is_ipv6], port=TARGET_PORT) for each in targets]
    doomed, direct = ([stack.enter_context(closing(Flow(site.node, each))) for each in to] for to in (targets, own))
    assert [flow.ask()[:2] for flow in doomed] == [flow.ask()[:2] for flow in direct]
    site.expose(selector={"name": "nobody"})
    assert errors_of(doomed) == {errno.ECONNABORTED}
    assert backends_of(direct) == {"shop/web2"}
    assert {outcome(site.node, target) for target in targets} == {REFUSED}


def test_node_local_dns_cache_serves_forwards_and_fails_over(site: Site) -> None:
    """A node-local DNS cache works with the two services described in docs/guides/services.md."""
    upstream = site.targets(site.expose("upstream", selector={"name": "web2"}), Kind.CLUSTER_IP)
    check = {"": "tcp", "-interval": "1s", "-timeout": "1s", "-fall": "1"}
    annotations = {f"service.cilia.io/health-check{name}": value for name, value in check.items()}
    dns = site.targets(site.expose("dns", annotations, trafficDistribution="PreferSameNode"), Kind.CLUSTER_IP)
    cache = site.web[0]

    def answering() -> set[str]:
        return {outcome(client, target) for client in (site.node, site.client) for target in dns}

    assert answering() == {"shop/web1"}
    assert {ask(cache, target).backend for target in upstream} == {"shop/web2"}
    site.backends.stop(cache)
    block_until(lambda: outcome(site.node, dns[0]) in ("shop/web2", "shop/web3"))
    block_until(lambda: answering() <= {"shop/web2", "shop/web3"})


def test_pod_socket_lb_recovers_from_backend_removal_during_agent_downtime(
    site: Site, policies: Policies, stack: ExitStack
) -> None:
    """Sockets to a backend removed while the agent was down are destroyed, and hairpin works."""
    targets = site.targets(site.expose(selector={"name": "web2"}), Kind.CLUSTER_IP)
    itself = site.targets(site.expose("itself", selector={"name": "web1"}), Kind.CLUSTER_IP)
    flows = [stack.enter_context(closing(Flow(site.node, target))) for target in targets]
    try:
        site.cluster.restart(AGENT, settings={"balancer-sockets": "pods", "maps-ipcache": "4096"})
        late = site.add_backend("node1", "late", "client")
        site.services.wait()
        site.cluster.kill(AGENT)
        clients = (site.node, site.client, late)
        flows += [stack.enter_context(closing(Flow(client, target))) for client in clients for target in targets]
        site.services.store(service(selector={"name": "web3"}))
        assert backends_of(flows) == {"shop/web2"}
        site.cluster.start(AGENT, settings={"balancer-sockets": "pods"})
        assert site.services.wait().complete
        assert errors_of(flows) == {errno.ECONNABORTED}
        policies.apply(DENY_ALL)
        for number, target in enumerate(itself * 125):
            with closing(Flow(site.web[0], target, source_port=20_000 + number % 3)) as flow:
                assert flow.ask()[:2] == ("shop/web1", site.web[0].addresses[target.is_ipv6])
                flow.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        assert outcome(site.client, itself[0], seconds=SILENCE_SECONDS) == SILENT
    finally:
        site.cluster.restart(AGENT)
