"""Compares previews with real connections to a global Service, in both routing modes."""

import json
from contextlib import ExitStack, closing
from ipaddress import ip_network

import pytest

from cilia.cli.localcluster.machine import Machine
from laboratory.balancing.clients import ANSWER_SECONDS, Flow, Target, ask
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import PORT, TARGET_PORT, service
from laboratory.wait import block_until
from tests.cluster.mesh.global_services import global_service, wait_for_backends, ways_to
from tests.cluster.mesh.rules import in_shop, pods

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
HOST_PORT, NODE_PORT = 8081, 30080


def run(site, *words, text=""):
    """Return a command's JSON. It is repeated if a slow machine has made a lookup time out."""
    for _ in range(5):
        result = site.policies.cilia(*words, "-o", "json", text=text)
        assert result.stdout, result.stderr
        if "failed to look up" not in result.stderr:
            return json.loads(result.stdout)
    raise AssertionError(result.stderr)


def passes(client, target, is_expected):
    try:
        return bool(ask(client, target, seconds=ANSWER_SECONDS if is_expected else 0.5))
    except OSError:
        return False


def test_explain_and_trace_agree_with_connections_to_a_global_service(stage):
    a, b, c = stage
    a.services.apply(global_service(affinity="remote"))
    b.services.apply(global_service())
    way, client = next(each for each in ways_to(a) if each.target.protocol == "tcp"), a.client.name
    wait_for_backends([way], b)
    to = f"[{way.target.address}]:{PORT}/TCP"
    for permitted in (b, c):
        a.apply(in_shop("client", pods("client"), egress=[{"toEndpoints": [pods("web", permitted.name)]}]))
        (explained,) = run(a, "policy", "explain", client, to)["backends"]
        (traced,) = (
            each for each in run(a, "service", "trace", "--from", client, "--to", to)["backends"] if each["chance"]
        )
        assert explained["address"] == traced["address"] in b.web.addresses
        assert explained["allowed"] == traced["policy"]["allowed"] == passes(*way, permitted is b) == (permitted is b)


def test_dry_run_names_the_backends_whose_connections_a_change_cuts(stage):
    a, b, _ = stage
    b.services.apply(global_service())
    with ExitStack() as stack:
        held = {}
        for site, affinity in ((a, "local"), (b, "remote")):
            a.services.apply(global_service(affinity=affinity))
            way = next(each for each in ways_to(a) if each.target.protocol == "tcp")
            wait_for_backends([way], site)
            held[site] = stack.enter_context(closing(Flow(*way)))
            assert held[site].ask().backend == site.web.name
        local = service(type="NodePort")
        (warning,) = run(a, "service", "apply", "-f", "-", "--dry-run=server", text=text_of(local))["warnings"]
        assert [site for site in held if f"{site.web.ipv4}:" in warning] == [b]
        a.services.apply(local)
        assert held[a].ask().backend == a.web.name
        with pytest.raises(ConnectionError):
            held[b].ask()


def test_explain_agrees_with_connections_to_the_host_port_of_another_node(stage):
    a = stage.a
    a.services.apply(
        service(type="ClusterIP", ports=[{"port": PORT, "targetPort": TARGET_PORT, "hostPort": HOST_PORT}])
    )
    target = Target(a.cluster.host("node1").ipv4, HOST_PORT, "tcp")
    for entity in ("world", "cluster"):
        a.apply(in_shop("web", pods("web"), ingress=[{"fromEntities": [entity]}]))
        for name, client in ((a.client.name, a.client), ("node2", a.cluster.host("node2"))):
            said = run(a, "policy", "explain", name, target.address, str(HOST_PORT))
            assert passes(client, target, said["allowed"]) == said["allowed"], said


def test_hint_for_a_relayed_node_port_client_explains_its_drop(stage):
    a = stage.a
    a.services.apply(service(type="NodePort", ports=[{"port": PORT, "targetPort": TARGET_PORT, "nodePort": NODE_PORT}]))
    a.apply(in_shop("web", pods("web"), ingress=[{"fromEntities": ["remote-node"]}]))
    ipv4, ipv6 = map(str, a.cluster.layout.hub_addresses)
    outside = Machine(name="hub", ipv4=ipv4, ipv6=ipv6, network=a.cluster.layout.hub)
    assert not passes(outside, Target(a.cluster.host("node2").ipv4, NODE_PORT, "tcp"), False)
    words = "observe", "--verdict=DROPPED", "--last=1", f"--to-pod={a.web.name}", "--output=compact"
    block_until(lambda: "explain --from world" in a.policies.cilia(*words).stdout)
    assert not run(a, "policy", "explain", "world", a.web.name, str(TARGET_PORT))["allowed"]


def test_diff_agrees_that_a_first_ip_block_admits_another_node(stage):
    a = stage.a
    node, target = a.cluster.host("node2"), Target(a.web.ipv4, TARGET_PORT, "tcp")

    def admitting(*networks):
        peers = [{"ipBlock": {"cidr": str(ip_network(each, strict=False))}} for each in networks]
        spec = {"podSelector": pods("web"), "ingress": [{"from": peers}]}
        return in_shop("web", {}) | {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec}

    def is_listed(policy):
        diff = run(a, "policy", "diff", "-f", "-", text=text_of(policy))
        return any(each["source"] == "remote-node" for each in diff["newly_denied"] + diff["uncertain"])

    assert passes(node, target, True)
    block_until(lambda: is_listed(admitting("203.0.113.0/24")))
    policy = admitting(f"{node.ipv4}/24", f"{node.ipv6}/64")
    assert not is_listed(policy)
    a.apply(policy)
    assert passes(node, target, True)
