"""The manual's steps for systemd work as printed. Each test builds on those before it."""

import re
import time

import pytest

from laboratory.wait import block_until
from tests.systemd.conftest import blocks

pytestmark = pytest.mark.timeout(1200)

HEALTHY = "cilia status --wait --timeout 2m"
SEND = [step for step in blocks("getting-started/systemd.md") if step[1].startswith("send()")]
POLICY = """cilia apply --wait --timeout 10s -f - <<END
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: %s},
 spec: {endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]}}
END"""
GATEWAY = """cilia apply --wait --timeout %s -f - <<END
{apiVersion: cilium.io/v2, kind: CiliumLoadBalancerIPPool, metadata: {name: gateways},
 spec: {blocks: [{cidr: 10.0.0.200/32}], announce: true}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web},
 spec: {gatewayClassName: cilium, listeners: [{name: http, port: 80, protocol: HTTP}]}}
END"""
BACKDATE = """
from datetime import UTC, datetime, timedelta
from pathlib import Path
from cilia.runtime.pki.directory import PkiDirectory
PkiDirectory(Path("/etc/cilia/pki"), "local").rotate(datetime.now(UTC) - timedelta(days=365, seconds=-60))
"""


def list_gateway_units(site, node):
    return re.findall(r"cilia-gateway@\S+", site.run(node, "systemctl list-units --full --state=running"))


def create_pod(site, node, name):
    site.run(node, f"ip netns add {name}")
    return site.run(
        "admin", f"cilia endpoint create --node {node} {name} --netns /run/netns/{name} -o jsonpath={{.ipv4}}"
    ).strip()


def test_documented_systemd_installation_yields_healthy_cluster(site):
    site.follow(blocks("getting-started/systemd.md")[1:])
    status = site.run("admin", HEALTHY)
    assert "2 of 2 ready" in status
    assert "3 of 3 members" in status
    assert status.count("3 of 3 replicas") == 6
    site.retry("admin", "cilia at 2s identities")


@pytest.mark.parametrize("lost", ["cp1", "cp2", "cp3"])
def test_systemd_cluster_drops_no_packet_when_one_machine_fails(site, lost):
    create_pod(site, "node1", f"client-{lost}")
    server = create_pod(site, "node2", f"server-{lost}")
    ping = f"ip netns exec client-{lost} ping"
    pid = site.run("node1", f"{ping} -i 0.05 {server} >/run/ping 2>&1 & echo $!")
    site.set_link(lost, "down")  # first, so that no peer sees a connection close
    began = time.monotonic()
    try:
        site.run(lost, "systemctl kill --signal=STOP 'cilia*.service'")
        site.retry("admin", f"timeout 15 {POLICY % lost}")  # the first request may go to the lost machine
        print(f"a policy was enforced {time.monotonic() - began:.0f} s after the loss of {lost}")
        site.retry("admin", "cilia connectivity test")
        status = site.attempt("admin", "cilia status").stdout
        assert status.startswith("DEGRADED"), status
        assert "2 of 3 members" in status
    finally:
        site.run(lost, "systemctl kill --signal=KILL 'cilia*.service'")
        site.set_link(lost, "up")
    site.run("admin", HEALTHY)
    replies = [*map(int, re.findall(r"icmp_seq=(\d+) ttl", site.run("node1", f"kill {pid}cat /run/ping")))]
    assert len(replies) > 100
    assert sorted(replies) == list(range(1, len(replies) + 1))


def test_etcd_peer_port_rejects_certificates_of_non_members(site):
    request = "cd /etc/cilia/pki; curl --http1.1 -sSk https://10.0.0.1:2380/version --cert {0}tls.crt --key {0}tls.key"
    assert "etcdserver" in site.run("cp2", request.format("etcd/peers-"))
    for other in ("policy/", "nats/peers-"):
        assert site.attempt("cp2", request.format(other)).returncode


def test_systemd_cluster_loads_renewed_certificates_once_distributed(site):
    site.run("admin", "cilia pki rotate")
    assert site.attempt("admin", "cilia pki status").returncode == 1
    site.follow(SEND)
    site.retry("admin", "cilia pki status")
    site.run("admin", HEALTHY)


def test_systemd_cluster_outlives_its_certificates_and_a_node_returns_after_its_own_expired(site):
    site.run("admin", f"systemctl stop cilia-issuer; /opt/cilia/bin/python -c '{BACKDATE}'")
    end = time.monotonic() + 60
    site.follow(SEND)
    site.run("node2", "systemctl stop cilia-agent cilia-renew.timer")
    site.run("admin", "systemctl start cilia-issuer")
    for host in ("cp1", "cp2", "cp3", "node1"):
        site.retry(host, "systemctl start cilia-renew")  # as its timer does
    time.sleep(max(0.0, end - time.monotonic()))
    site.follow([(("cp1", "cp2", "cp3"), "systemctl restart cilia-etcd cilia-nats")])
    assert site.attempt("node2", "openssl x509 -checkend 0 -in /etc/cilia/pki/agent.node2/tls.crt").returncode
    site.run("node2", "systemctl start cilia-agent cilia-renew.timer cilia-renew")
    assert "2 of 2 ready" in site.run("admin", HEALTHY)
    site.retry("admin", "cilia pki status")


def test_etcd_member_certificate_authorities_can_be_replaced(site):
    show = "cat /etc/cilia/pki/etcd/peers-ca.crt"
    before = site.run("cp1", show)
    site.run("admin", "rm -r $CILIA_PKI/authority/members; cilia pki rotate")
    site.follow(SEND)
    site.follow([(("cp1", "cp2", "cp3"), "systemctl restart cilia-etcd cilia-nats")])
    site.run("admin", HEALTHY)
    assert site.run("cp1", show) != before


def test_control_plane_can_switch_to_single_process_mode_and_back(site):
    merge, add_hubble, separate, separate_hubble = (step for step in blocks("operations/sizing.md") if "cp1" in step[0])
    site.follow([merge, add_hubble])
    assert site.run("admin", HEALTHY).count("3 of 3 replicas") == 6
    assert not site.run("cp1", "systemctl list-units --state=running --no-legend 'cilia@*'")
    site.retry("admin", "cilia connectivity test")
    site.retry("admin", "cilia at 2s identities")
    site.follow([separate, separate_hubble])
    assert site.run("admin", HEALTHY).count("3 of 3 replicas") == 6


def test_only_replica_of_a_gateway_fails_no_request_while_agent_and_envoy_are_replaced(site):
    install = "install /opt/cilia/share/envoy /usr/local/bin/new; mv /usr/local/bin/{new,envoy}"
    request = "curl -sS -m 10 -w '%{http_code}\\n' 10.0.0.200"
    assert "Envoy" in site.attempt("admin", GATEWAY % "5s").stderr
    site.run("node2", install)
    site.retry("admin", GATEWAY % "50s")
    assert not list_gateway_units(site, "node1")
    (old,) = list_gateway_units(site, "node2")
    assert site.run("admin", request) == "404\n"
    site.run("admin", "ip route add 10.0.0.200 via 10.0.0.12")  # a restarting agent answers no ARP
    site.run("admin", f"until [ -e /run/done ]; do {request} || :; sleep 0.1; done >/run/codes 2>&1 &")
    site.run("node2", f"systemctl restart cilia-agent; {install}")
    block_until(lambda: old not in list_gateway_units(site, "node2"))
    assert set(site.run("admin", f"touch /run/done; cat /run/codes; {request}").splitlines()) == {"404"}


def test_documented_systemd_upgrade_backup_restore_and_removal_work(site):
    site.run("admin", POLICY % "saved")
    for step in blocks("operations/running.md"):
        site.follow([step])
        if "cilia backup" in step[1]:
            site.run("admin", f"{HEALTHY}\n{POLICY % 'unsaved'}")
    assert re.findall(r"\w*saved", site.run("admin", "cilia get policies -o name")) == ["saved"]
    block_until(lambda: not list_gateway_units(site, "node2"))
    assert "cilia_host" not in site.run("node2", "ip link")
    assert "node2" not in site.run("admin", "cilia get nodes")
