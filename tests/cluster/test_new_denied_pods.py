"""Tests that a denial holds from a pod's first packet, also on a node whose agent is down."""

import json
import socket
from contextlib import closing, contextmanager, suppress

import pytest

from cilia.contracts.agent import MapContents, MapQuery
from laboratory.pool import Configuration, in_both_modes
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.wait import wait_until
from tests.cluster.convergence import converge

pytestmark = pytest.mark.cluster

CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=3))
PORT = 5000
VAULT = [{"matchLabels": {"app": "vault"}}]
FRIEND = [{"matchLabels": {"app": "friend"}}]
NO_VAULT = {"ingressDeny": [{"fromEndpoints": VAULT}], "egressDeny": [{"toEndpoints": VAULT}]}
ONLY_FRIEND = {"ingress": [{"fromEndpoints": FRIEND}], "egress": [{"toEndpoints": FRIEND}]}


def allow(entity):
    return {"ingress": [{"fromEntities": [entity]}], "egress": [{"toEntities": [entity]}]}


def policy(app, rules):
    spec = {"endpointSelector": {"matchLabels": {"app": app}}, **rules}
    metadata = {"name": app, "namespace": "shop"}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec})


def start(cluster, node, app, name="", **options):
    pod = cluster.pod(node, "shop", name or app, {"app": app}, **options)
    pod.listen(PORT, socket.SOCK_DGRAM)
    return pod


@contextmanager
def dead(cluster, process):
    cluster.kill(process)
    try:
        yield
    finally:
        cluster.start(process)


def delivered(one, other):
    """Send one datagram each way in both address families, and return how many of the 4 arrive."""
    for source, destination in ((one, other), (other, one)):
        for address in (destination.ipv4, destination.ipv6):
            with closing(source.open_socket(socket.SOCK_DGRAM, to=address)) as opened:
                opened.sendto(b"x", (address, PORT))
    count = 0
    for pod in (one, other):
        pod.sockets[0].settimeout(0.2)
        with suppress(TimeoutError):
            for _ in range(2):
                count += len(pod.sockets[0].recv(8))
    return count


def holds(cluster):
    return cluster.agent_call("node2", "map-get", MapQuery("cilia_holds"), MapContents).entries


async def test_deny_policy_blocks_new_and_relabelled_pods_on_node_whose_agent_is_down(cluster, policies):
    wide = {
        "web": allow("cluster"),
        "api": allow("all"),
        "job": {"enableDefaultDeny": {"ingress": False, "egress": False}},
    }
    denying = [start(cluster, "node1", app) for app in wide]
    bystander, elsewhere = start(cluster, "node1", "bystander"), start(cluster, "node3", "bystander", "elsewhere")
    old, relabelled = start(cluster, "node2", "friend"), start(cluster, "node2", "friend", "relabelled")
    policies.apply("\n---\n".join(policy(app, rules | NO_VAULT) for app, rules in wide.items()))
    with dead(cluster, "agent/node1"):
        vault, new = start(cluster, "node2", "vault"), start(cluster, "node2", "friend", "new")
        relabelled.relabel({"app": "vault"})
        for pod in denying:
            assert [delivered(pod, each) for each in (vault, relabelled, old, new)] == [0, 0, 4, 4], pod.name
        async with await serve_tcp(vault, PORT), await serve_tcp(denying[0], PORT):
            assert not await reaches_tcp(vault, denying[0].ipv4, PORT)
            assert not await reaches_tcp(denying[0], vault.ipv4, PORT)
        assert delivered(vault, elsewhere) == delivered(vault, old) == 4
        assert "shop/vault" in policies.cilia("status").stdout
        assert "peer-not-ready" in policies.cilia("observe", "--verdict", "DROPPED", "--last", "50").stdout
        explained = policies.cilia("policy", "explain", "--from=shop/vault", "--to=shop/bystander", "--port=80")
        assert "peer-not-ready" in explained.stdout
        cluster.restart("agent/node2")
        assert delivered(denying[0], vault) == 0
    await wait_until(lambda: not holds(cluster))
    assert [delivered(vault, pod) for pod in (*denying, bystander)] == [0, 0, 0, 4]


async def test_reused_pod_ip_inherits_no_policy_access_on_node_with_frozen_agent(cluster, policies):
    web, friend = start(cluster, "node1", "web"), start(cluster, "node2", "friend")
    policies.apply(policy("web", ONLY_FRIEND))
    assert delivered(web, friend) == 4
    cluster.freeze("agent/node1")
    try:
        cluster.pods.pop().delete()
        heir = start(cluster, "node2", "heir", addresses=(friend.ipv4, friend.ipv6))
        assert delivered(web, heir) == 0
    finally:
        cluster.thaw("agent/node1")
    await wait_until(lambda: not holds(cluster))
    assert delivered(web, heir) == 0


async def test_new_pod_is_denied_while_agent_and_policy_component_are_down(cluster, policies):
    web, elsewhere = start(cluster, "node1", "web"), start(cluster, "node3", "bystander")
    start(cluster, "node2", "vault", "first")
    policies.apply(policy("web", allow("cluster") | NO_VAULT))
    with dead(cluster, "agent/node1"), dead(cluster, "service/policy-1"):
        vault = start(cluster, "node2", "vault")
        assert (delivered(web, vault), delivered(elsewhere, vault)) == (0, 4)


async def test_deny_policies_stay_enforced_while_node_is_deleted_and_rejoins(cluster, policies):
    web, vault, friend = (
        start(cluster, "node1", "web"),
        start(cluster, "node2", "vault"),
        start(cluster, "node2", "friend"),
    )
    policies.apply(policy("web", allow("all") | NO_VAULT))
    with dead(cluster, "agent/node2"):
        policies.cilia("node", "delete", "node2", "--force").check_returncode()
        await converge(cluster)
        assert delivered(web, vault) == 0
        cluster.kill("service/identity-1")
    try:
        await wait_until(lambda: "node2" in policies.cilia("node", "list").stdout)
        assert "until it has rejoined" in policies.cilia("status").stdout
        assert delivered(web, vault) == 0
    finally:
        cluster.start("service/identity-1")
    await converge(cluster)
    assert (delivered(web, vault), delivered(web, friend)) == (0, 4)
