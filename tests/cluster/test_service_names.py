"""The node's resolver in a cluster: changes, restarts, policy, and other servers on port 53."""

import os
import signal
import socket
from contextlib import suppress
from pathlib import Path

import pytest

from cilia.model.dns.files import dns_directory
from laboratory.pool import Configuration
from laboratory.wait import block_until
from tests.cluster.helper_processes import frozen_processes
from tests.cluster.lookups import gateways, look_up

pytestmark = pytest.mark.cluster

CLUSTER_CONFIG = Configuration(nodes=2, secure=True, agent_settings=(("names-enabled", "true"),))
ALTERS_CLUSTER = True
SERVICE = """
apiVersion: v1
kind: Service
metadata: {{name: {}, namespace: shop}}
spec: {{clusterIP: {}, selector: {{app: db}}, ports: [{{name: sql, port: 5432}}]}}
"""
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: lookups, namespace: shop}}
spec:
  endpointSelector: {{}}
  egress:
  - toEntities: [host]
    toPorts: [{{ports: [{{port: "{}", protocol: ANY}}], rules: {{dns: [{{matchPattern: "**.svc.cluster.local"}}]}}}}]
"""
DB, WEB = "db.shop.svc.cluster.local", "web.shop.pod.cluster.local"


def apply_service(policies, name, address):
    done = policies.cilia("apply", "-f", "-", "--wait", text=SERVICE.format(name, address))
    assert done.returncode == 0, done.stderr


def resolver_processes(cluster):
    directory, found = str(dns_directory(cluster.layout.node_state("node1"))).encode(), []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if {b"services.dns", directory} <= set(path.read_bytes().split(b"\0")):
                found.append(int(path.parent.name))
    return found


@pytest.fixture
def client(cluster, policies):
    pod = cluster.pod("node1", "shop", "web-1", {"app": "web"})
    apply_service(policies, "db", "10.96.0.80")
    block_until(lambda: look_up(pod, DB) and look_up(pod, WEB) == [pod.ipv4])
    return pod


def everywhere(client, name):
    """Return the answers by both transports and address families."""
    return [look_up(client, name, server=each, over=over) for each in gateways(client) for over in ("udp", "tcp")]


def test_wait_for_a_service_covers_its_dns_name(cluster, policies, client):
    text = SERVICE.format("late", "10.96.0.91")
    with frozen_processes(*resolver_processes(cluster)):
        run = policies.cilia("apply", "-f", "-", "--wait", "--timeout=3", text=text)
    assert (run.returncode, "node1: service names need cilia-dns" in run.stderr) == (3, True), run.stderr
    apply_service(policies, "fresh", "10.96.0.92")
    assert look_up(client, "fresh.shop.svc.cluster.local") == ["10.96.0.92"]


def test_dns_records_track_services_and_remote_pods(cluster, policies, client):
    assert everywhere(client, DB) == [["10.96.0.80"]] * 4
    apply_service(policies, "peers", "None")
    pods = [cluster.pod(f"node{n}", "shop", f"db-{n}", {"app": "db"}) for n in (1, 2)]
    names = ("peers.shop.svc.cluster.local", "db.shop.pod.cluster.local")
    block_until(lambda: all(look_up(client, name, "AAAA") == sorted(each.ipv6 for each in pods) for name in names))
    assert policies.cilia("endpoint", "delete", "shop/db-1").returncode == 0
    block_until(lambda: all(look_up(client, name) == [pods[1].ipv4] for name in names))


def test_restarted_agent_keeps_service_dns_records_until_nats_returns(cluster, policies, client):
    other, gone = cluster.pod("node2", "shop", "gone", {}), "gone.shop.pod.cluster.local"
    block_until(lambda: look_up(client, gone))
    cluster.kill("agent/node1")
    assert policies.cilia("delete", "service", "shop/db").returncode == 0
    assert policies.cilia("endpoint", "delete", "shop/gone").returncode == 0
    cluster.kill("nats")
    assert look_up(client, DB) == ["10.96.0.80"]
    (lost := dns_directory(cluster.layout.node_state("node1")) / "zone/sockets").unlink()
    cluster.start("agent/node1", wait=False)
    block_until(lost.exists)
    for _ in range(50):
        assert look_up(client, DB) + look_up(client, gone) == ["10.96.0.80", other.ipv4]
    cluster.start("nats")
    block_until(lambda: look_up(client, DB) == look_up(client, gone) == [])
    assert look_up(client, WEB) == [client.ipv4]
    assert policies.cilia("status", "--wait").returncode == 0


def test_dns_query_waits_while_all_node_resolver_processes_are_down(cluster, client):
    for _ in range(3):
        killed = block_until(lambda: resolver_processes(cluster))
        for pid in killed:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        block_until(lambda killed=killed: set(killed).isdisjoint(resolver_processes(cluster)))
        assert look_up(client, DB, seconds=60) == ["10.96.0.80"]


def test_dns_resolver_on_custom_port_leaves_port_53_to_host_server(cluster, client):
    cluster.restart("agent/node1", settings={"names-port": "1053"})

    def listen():
        with suppress(OSError):
            return cluster.host("node1").listen(53)

    with block_until(listen), cluster.host("node1").listen(53, socket.SOCK_DGRAM):
        block_until(lambda: everywhere(client, DB) == [["10.96.0.80"]] * 4)


@pytest.mark.parametrize("port", [1053, 53])
def test_dns_policy_rule_for_host_restricts_lookups_at_node_resolver(cluster, policies, client, port):
    cluster.restart("agent/node1", settings={"names-port": str(port)})
    policies.apply(POLICY.format(port))
    block_until(lambda: everywhere(client, DB) == [["10.96.0.80"]] * 4)
    assert everywhere(client, WEB) == [[]] * 4


def test_node_dns_resolver_processes_exit_when_disabled(cluster, client):
    assert resolver_processes(cluster)
    cluster.restart("agent/node1", settings={"names-enabled": "false"})
    block_until(lambda: not resolver_processes(cluster))
