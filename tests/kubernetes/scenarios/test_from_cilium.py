"""Moves a cluster from a real Cilium by the manual's steps, under traffic. The order matters."""

import json
import os
import shlex
from contextlib import contextmanager
from pathlib import Path

import pytest

from cilia.cli.localcluster.external_host import external_host_of
from laboratory.cilium.chart import NAMESPACE, install_cilium
from laboratory.wait import block_until
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.manifests import PORT, SERVICE_PORT, pod, service
from tests.kubernetes.scenarios.mixed import BALANCER, MovingApplication
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT
from tests.kubernetes.scenarios.traffic import ask_on, fetch, is_kept_from, reaches, steady_requests

pytestmark = [
    pytest.mark.skipif("LABORATORY_CILIUM" not in os.environ, reason="needs a real Cilium: --cilium DIR"),
    pytest.mark.timeout(1800),
]

CILIUM = Path(os.environ.get("LABORATORY_CILIUM", ""))
APPS = ("web", "cache", "client", "stranger")
VALUES = {"kubeProxyReplacement": True, "l2announcements": {"enabled": True}, "ipv6": {"enabled": True}}
if os.environ.get("LABORATORY_ROUTING") == "native":
    VALUES |= {"routingMode": "native", "autoDirectNodeRoutes": True, "bpf": {"masquerade": True}}
    VALUES |= {"ipv4NativeRoutingCIDR": "10.0.0.0/16", "ipv6NativeRoutingCIDR": "fd00::/104"}


@pytest.fixture
def application(cluster):
    return MovingApplication(cluster)


def progress(cluster):
    return json.loads(cluster.cilia("migrate", "status", "-o", "json"))


def networks(cluster):
    return [each["network"] for each in progress(cluster)["nodes"] if each["is_ready"]]


@contextmanager
def without_loss(application, report):
    """Check that no request from a pod or from outside has a wrong result during the block."""
    counts_before, wrong_before = application.results()
    with steady_requests(external_host_of(application.cluster.layout), BALANCER, SERVICE_PORT) as answers:
        yield
    counts, wrong = application.results()
    counts, wrong = counts - counts_before, sorted(set(wrong) - set(wrong_before))
    report(f"requests: {dict(counts)}, {len(wrong)} wrong; from outside: {len(answers)}, {answers.count(None)} failed")
    assert (wrong, answers.count(None)) == ([], 0)
    assert counts.keys() == {"client", "stranger"}


def move(application, node, *options):
    cluster = application.cluster
    cluster.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", TIMEOUT)
    cluster.cilia("migrate", "node", node, *options)
    cluster.kubectl("uncordon", node)
    application.spread_servers()


def running(application, app):
    pods = application.get("pods", "-l", f"app={app}")["items"]
    return [application.pod(each["metadata"]["name"]) for each in pods if "deletionTimestamp" not in each["metadata"]]


def check_every_pair(application):
    """Check pods, nodes and NodePorts against the servers of every node, in both IP families."""
    cluster, servers = application.cluster, running(application, "web")
    for server in servers:
        assert all(reaches(client, server) for client in running(application, "client")), server
        assert all(is_kept_from(stranger, server) for stranger in running(application, "stranger")), server
        for node in cluster.nodes:
            assert all(server.name in ask_on(node, address, PORT) for address in server.addresses), (node.name, server)
    world, ports = external_host_of(cluster.layout), {}
    application.apply(*(service(f"any-{app}", type="NodePort", selector={"app": app}) for app in ("web", "cache")))
    for app in ("web", "cache"):
        ports[app] = application.get("service", f"any-{app}")["spec"]["ports"][0]["nodePort"]
    for address in (each for node in cluster.nodes for each in (node.underlay.ipv4, node.underlay.ipv6)):
        block_until(lambda address=address: fetch(world, address, ports["web"], seconds=2))
        assert {fetch(world, address, ports["web"]) for _ in range(40)} == {each.name for each in servers}, address
        if VALUES.get("routingMode") != "native":  # there, as in Cilium, a relayed client counts as its entry node
            assert not any(fetch(world, address, ports["cache"], seconds=0.3) for _ in range(10)), address


def test_application_runs_on_cilium(cluster, application):
    install_cilium(cluster, CILIUM, VALUES)
    application.deploy()
    check_every_pair(application)
    assert networks(cluster) == ["cilium"] * 3


def test_printed_steps_install_cilia_beside_cilium(cluster, application, report):
    values = cluster.directory / "cilia.yaml"
    cluster.cilia("migrate", "check", "--write-values", str(values))
    with without_loss(application, report):
        install_cilium(
            cluster, CILIUM, VALUES, {"affinity": json.loads(progress(cluster)["next_step"].split("affinity: ")[1])}
        )
        words = shlex.split(progress(cluster)["next_step"].split(": cilia ")[1].replace("cilia.yaml", str(values)))
        cluster.cilia(*words)
        assert "Cilium enforces policy" in cluster.cilia("status", "--wait", "--timeout", str(SECONDS))
    assert "kubectl drain" in cluster.cilia("migrate")


def test_node_with_pods_is_not_moved(cluster):
    refused = cluster.attempt("cilia", "--cluster", "k8s", "migrate", "node", "node1")
    assert refused.returncode == 1
    assert "would lose the network" in refused.stderr
    assert networks(cluster) == ["cilium"] * 3


def test_first_node_moves(cluster, application, report):
    with without_loss(application, report):
        move(application, "node1")
    assert networks(cluster) == ["cilia", "cilium", "cilium"]
    check_every_pair(application)
    cluster.cilia("status", "--wait", "--timeout", str(SECONDS))


def test_changed_label_applies_on_both_networks(cluster, application):
    guests = application.start(*(pod(f"guest-{node.name}", node.name, app="visitor") for node in cluster.nodes[:2]))
    servers = running(application, "web")
    for label, check in (("guest", reaches), ("visitor", is_kept_from)):
        application.kubectl("label", "pods", *(each.name for each in guests), f"app={label}", "--overwrite")
        block_until(lambda check=check: all(check(guest, server) for guest in guests for server in servers))
    application.kubectl("delete", "pods", *(each.name for each in guests))


def test_restore_of_an_older_backup_keeps_ciliums_pods(cluster, application, report):
    backup = cluster.directory / "backup"
    cluster.cilia("backup", "--file", str(backup))
    application.spread_servers()
    with without_loss(application, report):
        cluster.cilia("restore", str(backup), "--yes")
        cluster.cilia("status", "--wait", "--timeout", str(SECONDS))
    assert application.endpoints() == sorted(
        f"{application.name}/{each}" for app in APPS for each in application.names(app)
    )


def test_node_goes_back(cluster, application, report):
    with without_loss(application, report):
        move(application, "node1", "--back")
    assert networks(cluster) == ["cilium"] * 3
    check_every_pair(application)


@pytest.mark.parametrize("node", ["node2", "node1", "node3"])
def test_all_nodes_move(cluster, application, report, node):
    with without_loss(application, report):
        move(application, node)
    check_every_pair(application)


def test_cilia_runs_alone_after_the_last_steps(cluster, application, report):
    assert progress(cluster)["next_step"].startswith("uninstall Cilium")
    with without_loss(application, report):
        cluster.helm("uninstall", "cilium", f"--namespace={NAMESPACE}", "--wait")
        cluster.cilia(*shlex.split(progress(cluster)["next_step"])[1:])
        Installation(cluster).settle()
        application.spread_servers()
    check_every_pair(application)
    assert progress(cluster)["next_step"] == "nothing is left to do"
    assert application.get("service", "web")["status"]["loadBalancer"]["ingress"][0]["ip"] == BALANCER
    left = json.loads(cluster.cilia("migrate", "cleanup", "--all-nodes", "--dry-run", "-o", "json"))
    assert left == []
