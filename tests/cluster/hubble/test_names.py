"""The pods, owners and labels in flows, compared with the pods that really sent the packets."""

import json
import socket

import pytest

from laboratory.wait import block_until
from tests.cluster.conftest import shared_cluster

__all__ = ["shared_cluster"]  # one of the pool: this needs no hubble
pytestmark = pytest.mark.cluster


def send(pod, address, port):
    with pod.open_socket(socket.SOCK_DGRAM, to=address) as opened:
        opened.sendto(b"x", (address, port))


def observed(policies, *filters):
    run = policies.cilia("observe", "--last", "100", "--protocol", "udp", *map(str, filters), "-o", "json")
    assert run.returncode == 0, run.stderr
    return [flow for flow in map(json.loads, run.stdout.splitlines()) if not flow.get("is_reply")]


def senders(policies, node, target):
    """Return destination port, source pod and owner of the flows that a node saw to a pod."""
    flows = observed(policies, "--node", node, "--to-ip", target.ipv4)
    return {(each["destination_port"], each.get("source_endpoint", ""), each.get("source_owner", "")) for each in flows}


def replace_pod(cluster, pod, name, labels):
    cluster.pods.remove(pod)
    pod.delete()
    return cluster.pod(pod.node, "shop", name, labels, addresses=pod.addresses, owner=f"Pod/{name}")


@pytest.mark.parametrize("app", ["client", "other"])
def test_hubble_flows_from_reused_ip_show_actual_sending_pod(cluster, policies, db, app):
    db.listen(7000, socket.SOCK_DGRAM)
    pod = cluster.pod("node1", "shop", "p0", {"app": "client"}, owner="Pod/p0")
    send(pod, db.ipv4, 7000)
    block_until(lambda: senders(policies, "node2", db))
    for number in (1, 2, 3):
        pod = replace_pod(cluster, pod, f"p{number}", {"app": app})
        send(pod, db.ipv4, 7000 + number)
    expected = {(7000 + number, f"shop/p{number}", f"Pod/p{number}") for number in range(4)}
    assert senders(policies, "node1", db) == expected
    # A pod that lives for less than a lookup takes may stay without a name.
    seen = senders(policies, "node2", db)
    assert {each for each in seen if each[1]} <= expected
    send(pod, db.ipv4, 7004)
    assert (7004, "shop/p3", "Pod/p3") in senders(policies, "node2", db)


def test_buffered_flow_events_keep_pod_name_after_pod_deletion(cluster, policies, db):
    first = cluster.pod("node1", "shop", "c", {"app": "client"}, owner="Pod/c")
    cluster.freeze("agent/node2")
    try:
        send(first, db.ipv4, 7010)
        block_until(lambda: senders(policies, "node1", db))
        send(replace_pod(cluster, first, "d", {"app": "other"}), db.ipv4, 7011)
    finally:
        cluster.thaw("agent/node2")
    assert senders(policies, "node2", db) == {(7010, "shop/c", "Pod/c"), (7011, "shop/d", "Pod/d")}


def test_hubble_workload_names_come_from_pod_owner_references(cluster, policies, db):
    owners = {"report-29000001-b2c4d": "CronJob/report", "report-29000002-x7k9z": "CronJob/report"}
    for name, owner in (owners | {"web-https": "Pod/web-https"}).items():
        send(cluster.pod("node1", "jobs", name, {"app": name[:3]}, owner=owner), db.ipv4, 7020)
    flows = observed(policies, "--workload", "jobs/report")
    assert {(each["node"], each["source_endpoint"]) for each in flows} == {
        (node, f"jobs/{name}") for node in ("node1", "node2") for name in owners
    }

    def recorded(*filters):
        listed = json.loads(policies.cilia("flows", *filters, "-o", "json").stdout)
        return {each["source"]["workload"] for each in listed}

    block_until(lambda: recorded("--from-namespace", "jobs") == {"jobs/report", "jobs/web-https"})
    assert recorded("--workload", "jobs/web-https") == {"jobs/web-https"}
    assert "name: report" in policies.cilia("policy", "generate", "--from-flows", "--workload", "jobs/report").stdout
    assert "jobs/report" in policies.cilia("policy", "explain", "jobs/report", "shop/db", "80").stdout


def test_hubble_labels_external_ip_with_longest_matching_cidr(policies, web):
    denied = [{"toCIDR": ["198.51.100.0/24", "198.51.100.0/28", "2001:db8::/32"]}]
    policy = {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "no-way-out", "namespace": "shop"},
        "spec": {"endpointSelector": {}, "egressDeny": denied},
    }
    policies.apply(json.dumps(policy))
    expected = {
        "198.51.100.1": ["reserved:world", "reserved:world-ipv4", "cidr:198.51.100.0/28"],
        "198.51.100.99": ["reserved:world", "reserved:world-ipv4", "cidr:198.51.100.0/24"],
        "2001:db8::1": ["reserved:world", "reserved:world-ipv6", "cidr:2001-db8--0/32"],
        "203.0.113.1": ["reserved:world", "reserved:world-ipv4"],
    }
    for address in expected:
        send(web, address, 7030)
    assert {
        each["destination"]: each["destination_labels"] for each in observed(policies, "--to-port", 7030)
    } == expected
    assert {each["destination"] for each in observed(policies, "--to-label", "cidr:198.51.100.0/28")} == {
        "198.51.100.1"
    }
