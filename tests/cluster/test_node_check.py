"""``cilia node check`` on hosts without Cilia, and on a running node."""

import json
import os
import subprocess
import sys

import pytest

from laboratory.faults import firewalls
from laboratory.pool import Configuration

pytestmark = pytest.mark.cluster

CLUSTER_CONFIG = Configuration(nodes=2)
CILIA = (sys.executable, "-m", "cilia.cli.commands.cli")
HOST = """
ip link set lo up
ip link add eth0 type veth peer name switch
ip link set eth0 up
ip link set switch up
ip addr add 192.0.2.10/24 dev eth0
ip route add default via 192.0.2.1
"""
FIREWALLD = """nft -f - <<END
table inet firewalld {
    set ports { type inet_service; flags interval; elements = { %s } }
    chain allow { meta l4proto { tcp, udp } th dport @ports accept; }
    chain input { type filter hook input priority 10; jump allow; reject with icmpx admin-prohibited; }
}
END"""
ON_UPLINK = FIREWALLD.replace("meta l4proto", "iifname eth0 meta l4proto") % "4240, 8472, 51871-51872"


def on_host(setup, *arguments, settings=None):
    """Run the command in a new network namespace, after some shell commands."""
    script = f'set -e\n{HOST}\n{setup}\nexec "$@"'
    command = ["unshare", "--net", "--mount", "sh", "-c", script, "sh", *CILIA, "node", "check", *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=os.environ | (settings or {}), check=False)


def complaints(run):
    """Return the warnings and problems that do not depend on the machine that runs the tests."""
    findings = json.loads(run.stdout)
    assert run.returncode == any(each["verdict"] == "problem" for each in findings)
    found = [each for each in findings if each["verdict"] in ("warning", "problem")]
    assert all(each["advice"] for each in found)
    return [
        f"{each['verdict']} {each['check']}: {each['found']}"
        for each in found
        if each["verdict"] == "problem" or each["check"] not in ("kernel", "cgroups", "runtime", "networkd")
    ]


@pytest.mark.parametrize(
    "setup",
    [
        f"nft -f - <<'END'\n{firewalls.USUAL}{firewalls.UFW}\nEND",
        FIREWALLD % "22, 4240, 8000-9000",
        "iptables -P INPUT DROP; iptables -A INPUT -p udp --dport 8472 -m comment --comment 'a b' -j ACCEPT\n"
        "iptables -A INPUT -p tcp -m multiport --dports 22,4000:5000 -j ACCEPT",
        "ip route add 10.0.0.0/8 via 192.0.2.2",
        "sysctl -q net.ipv4.ip_local_port_range='1024 65000' net.ipv4.ip_local_reserved_ports=80,30000-32767",
    ],
    ids=["usual firewalls", "firewalld", "iptables", "wide route", "reserved ports"],
)
def test_node_check_command_passes_on_ordinary_host(setup):
    assert complaints(on_host(setup, "--network=10.244.0.0/16", "--network=fd00:244::/48", "-o", "json")) == []


FAULTS = {
    "problem networks: the network 10.244.3.0/24 of eth0 overlaps": ("ip addr add 10.244.3.1/24 dev eth0", {}),
    "problem networks: the network 10.0.0.0/8 of eth0 overlaps": ("ip addr add 10.0.0.1/8 dev eth0", {}),
    "problem networks: the route to 10.244.9.0/24": ("ip route add 10.244.9.0/24 via 192.0.2.2 table 52", {}),
    "problem ports: UDP port 8472": ("ip link add vx up type vxlan id 1 dstport 8472", {}),
    "problem mtu: the setting mtu is 9000, but eth0 has 1500": ("", {"CILIA_MTU": "9000"}),
    "problem devices: no device matches 'bond+'": ("", {"CILIA_UPLINKS": "bond+"}),
    "problem devices: no device has the node's address 192.0.2.99": ("", {"CILIA_IPV4": "192.0.2.99"}),
    "problem sysctls: net.ipv4.conf.all.forwarding is off and read-only": (
        "sysctl -q net.ipv4.ip_forward=0; mount --bind -o ro /proc/sys /proc/sys",
        {},
    ),
    "problem kernel: ": ("", {"CILIA_OBJECT_FILE": "/dev/null"}),
    "problem nats: ": ("", {"CILIA_NATS_URLS": "nats://127.0.0.1:4222"}),
    "warning sysctls: net.ipv4.ip_local_port_range": ("sysctl -q net.ipv4.ip_local_port_range='1024 65000'", {}),
    "warning devices: device flannel.1 belongs to Flannel": ("ip link add flannel.1 type vxlan id 1 dstport 1", {}),
    "warning firewall: table inet firewalld drops input by default, and no rule names UDP port 8472": (
        FIREWALLD % "4240",
        {},
    ),
    "warning firewall: iptables-nft drops input by default, and no rule names TCP port 4240": (
        "iptables-nft -A INPUT -p tcp ! --dport 4240 -j ACCEPT; iptables-nft -A INPUT -j REJECT",
        {"CILIA_ROUTING": "native"},
    ),
    "warning firewall: iptables-nft drops forwarded": ("iptables-nft -P FORWARD DROP", {"CILIA_MASQUERADE": "false"}),
}


@pytest.mark.parametrize("expected", FAULTS)
def test_node_check_command_reports_exactly_the_injected_fault(expected):
    setup, settings = FAULTS[expected]
    (found,) = complaints(on_host(setup, "--network=10.244.0.0/16", "-o", "json", settings=settings))
    assert found.startswith(expected)


@pytest.mark.parametrize(
    ("setup", "program", "expected"),
    [
        ("ip link add vx up type vxlan id 1 dstport 51872", "/bin/true", "problem encryption: UDP port 51872 is in"),
        (FIREWALLD % "4240, 8472, 51871", "/bin/true", "no rule names UDP port 51872"),
        (ON_UPLINK, "/bin/true", "no rule names UDP port 8472 on cilia_wg0 or cilia_wg1"),
        (
            "iptables -P INPUT DROP; iptables -A INPUT -i cilia_wg0 -j ACCEPT\n"
            "for p in tcp udp; do iptables -A INPUT -i eth+ -p $p --dport 4240:51872 -j ACCEPT; done",
            "/bin/true",
            "no rule names UDP port 8472 on cilia_wg1",
        ),
        ("", "/missing", "problem encryption: wireguard_go = '/missing'"),
    ],
)
def test_node_check_command_fails_wireguard_prerequisites_only_if_encryption_is_on(setup, program, expected, tmp_path):
    settings = {"CILIA_STATE_DIRECTORY": str(tmp_path), "CILIA_WIREGUARD_GO": program}
    run = on_host(setup, "-ojson", settings=settings)
    assert complaints(run) == []
    assert "if you plan to enable encryption" in run.stdout
    (tmp_path / "encryption.json").write_text('{"step": {"phase": "strict"}}')
    (found,) = complaints(on_host(setup, "-ojson", settings=settings))
    assert expected in found


def test_node_check_command_accepts_cilias_own_wireguard_port_and_routes():
    setup = "ip link add cilia_wg0 up type vxlan id 1 dstport 51871; ip route add 10.244.1.1 dev cilia_wg0 table 9"
    run = on_host(setup, "--network=10.244.0.0/16", "-ojson", settings={"CILIA_WIREGUARD_GO": "/bin/true"})
    assert complaints(run) == []
    assert "UDP ports 51871 and 51872 are usable" in run.stdout


def test_node_check_command_prints_suggested_fix():
    run = on_host("ip link add vx up type vxlan id 1 dstport 8472")
    assert run.returncode == 1
    assert "\nproblem  ports: " in run.stdout
    assert "-> remove the other VXLAN device" in run.stdout


@pytest.mark.parametrize(
    ("setup", "argument", "named"),
    [
        ("", "--config=/nonexistent.toml", "/nonexistent.toml"),
        ("", "--network=10.1.1.1/8", "10.1.1.1/8 has host bits set"),
        ("ip route del default", "-ojson", "no default route"),
    ],
)
def test_node_check_command_reports_invalid_argument(setup, argument, named):
    run = on_host(setup, argument)
    assert (run.returncode, run.stdout) == (2, "")
    assert named in run.stderr


def test_node_check_command_on_running_node_passes_unless_pod_cidr_overlaps(cluster):
    node, layout = cluster.host("node1"), cluster.layout
    command = ["ip", "netns", "exec", node.network, *CILIA, "--cluster", layout.name, "--nats", layout.nats]
    command += ["node", "check", "--etcd", layout.etcd, "-o", "json"]
    environment = os.environ | {"CILIA_NODE": node.name, "CILIA_IPV4": node.ipv4}

    def check():
        return subprocess.run(command, capture_output=True, text=True, env=environment, check=False)

    cluster.pod("node1", "shop", "near", {})
    far = cluster.pod("node2", "shop", "far", {})
    run = check()
    assert complaints(run) == []
    assert {each["check"] for each in json.loads(run.stdout) if each["verdict"] == "ok"} >= {"nats", "etcd", "networks"}
    subprocess.run(["ip", "-n", node.network, "route", "add", far.ipv4, "dev", "eth0"], check=True)
    try:
        (found,) = complaints(check())
    finally:
        subprocess.run(["ip", "-n", node.network, "route", "del", far.ipv4, "dev", "eth0"], check=True)
    assert found.startswith(f"problem networks: the route to {far.ipv4}/32 overlaps")
