"""The units of ``deploy/systemd`` under a real systemd: hardened, and no pod notices a restart."""

import asyncio
import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.traffic import steady_udp
from cilia.runtime.configuration.config import load
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.programs.systemd import UNITS, Machine, boot, write_toml
from laboratory.runtimes.plugin import cilia_cni
from laboratory.traffic.attempts import reaches_icmp
from laboratory.traffic.echo_servers import echoing
from laboratory.traffic.streams import steady_connections
from laboratory.wait import block_until, wait_until
from services.agent.base.config import Config as AgentConfig
from services.agent.core.endpoint.veth import GATEWAY_MAC
from services.policy.config import Config as PolicyConfig
from tests.cluster.test_dns_over_tcp import POLICY, look_up
from tests.cluster.test_faults import OTHER

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(600),
]
ALTERS_CLUSTER = True

PKI = "/etc/cilia/pki"
NATS = f"""
[Service]
Type=exec
ExecStart=%s -a 127.0.0.1 -c {PKI}/nats/nats.conf
ExecReload=/bin/kill -HUP $MAINPID
"""
ETCD = f"""
[Service]
Type=notify
ExecStart=%s --data-dir /var/lib/etcd --listen-client-urls https://127.0.0.1:2379 \\
 --advertise-client-urls https://127.0.0.1:2379 --client-cert-auth --trusted-ca-file {PKI}/etcd/ca.crt \\
 --cert-file {PKI}/etcd/tls.crt --key-file {PKI}/etcd/tls.key --client-crl-file {PKI}/etcd/revoked.crl
"""
CLUSTER_CONFIG = Configuration(nodes=2, routing="native")


def settings_of(cluster: LocalCluster, process: str, kind: type[msgspec.Struct]) -> str:
    """Return the settings of a process of a cluster as the file that a unit names."""
    command = cluster.process(process).command
    config = load(kind, command[command.index("-m") + 2 :], {})
    settings = msgspec.to_builtins(config, enc_hook=str)
    del settings["sources"]
    return write_toml(settings)


@pytest.fixture
def machine(cluster: LocalCluster, tmp_path: Path) -> Iterator[Machine]:
    """Node 1, whose agent systemd runs."""
    log = tmp_path / "systemd.log"
    settings = settings_of(cluster, "agent/node1", AgentConfig)
    try:
        with boot(f"cilia-{os.getpid()}", cluster.layout.namespace("node1"), log) as booted:
            booted.write("/etc/cilia/agent.toml", settings)
            cluster.kill("agent/node1")
            booted.systemctl("start", "cilia-agent")
            block_until(lambda: not agent_problem(cluster))
            yield booted
            print(booted.output())
    finally:
        print(log.read_text() if log.exists() else "")
        cluster.start("agent/node1")


def agent_problem(cluster: LocalCluster) -> str:
    run = Policies(cluster).cilia("status", "-o", "json")
    return "" if run.returncode == 0 else run.stdout


async def test_agent_systemd_unit_restart_loses_no_pod_traffic(cluster: LocalCluster, machine: Machine) -> None:
    web = await asyncio.to_thread(cluster.pod, "node1", "shop", "web", {"app": "web"})
    client = await asyncio.to_thread(cluster.pod, "node2", "shop", "client", {"app": "client"})
    async with (
        echoing([web], tcp=(80,), udp=(53,)),
        steady_udp(client, web.ipv4, 53) as packets,
        steady_connections(client, web.ipv4, 80) as connections,
    ):
        before = machine.main_pid("cilia-agent")
        await asyncio.to_thread(machine.systemctl, "restart", "cilia-agent")
        assert machine.main_pid("cilia-agent") not in (0, before)
        await asyncio.to_thread(block_until, lambda: not agent_problem(cluster))
        late = await asyncio.to_thread(cluster.pod, "node1", "shop", "late", {"app": "late"})
        assert late.ipv4
        await packets.wait_for_more(20)
    assert (packets.lost, connections.lost) == (0, 0)


async def test_dns_systemd_unit_starts_on_demand_and_restarts_without_agent(
    cluster: LocalCluster, policies: Policies, machine: Machine
) -> None:
    """The node's state directory is mounted at the default path, which the units expect."""
    machine.systemctl("stop", "cilia-agent", "cilia-dns.path")
    machine.run("mount", "--bind", str(cluster.layout.node_state("node1")), "/var/lib/cilia").check_returncode()
    machine.systemctl("start", "cilia-agent")
    await wait_until(lambda: not agent_problem(cluster))
    client = cluster.pod("node1", "shop", "client", {"app": "client"})
    server = cluster.pod("node2", "shop", "dns", {"app": "dns"})
    listener = server.listen(53)
    assert not machine.main_pid("cilia-dns")
    policies.apply(POLICY)
    await look_up(client, server.ipv4, listener)
    machine.systemctl("stop", "cilia-agent")
    await look_up(client, server.ipv6, listener)
    first = machine.main_pid("cilia-dns")
    machine.systemctl("kill", "--signal=KILL", "cilia-dns")
    await wait_until(lambda: machine.main_pid("cilia-dns") not in (0, first))
    await look_up(client, server.ipv4, listener)
    machine.systemctl("start", "cilia-agent")
    await wait_until(lambda: not agent_problem(cluster))
    policies.delete_all()
    await wait_until(lambda: not machine.main_pid("cilia-dns"), seconds=60)


def test_agent_systemd_unit_shares_host_mounts(machine: Machine) -> None:
    agent = machine.main_pid("cilia-agent")
    shown = machine.run("readlink", "/proc/1/ns/mnt", f"/proc/{agent}/ns/mnt").stdout.split()
    assert len(shown) == 2
    assert shown[0] == shown[1]
    status = machine.run("cat", f"/proc/{agent}/status").stdout
    assert "NoNewPrivs:\t1" in status
    assert "Seccomp:\t2" in status


def test_netns_mounted_after_agent_start_stays_usable_across_restarts(cluster: LocalCluster, machine: Machine) -> None:
    plugin = cilia_cni(cluster.layout, "node1")

    def call(command: str) -> str:
        variables = [f"{name}={value}" for name, value in plugin.environment(command, "one", "later").items()]
        given = json.dumps(plugin.configuration)
        done = machine.run("env", *variables, "/opt/source/cilia/kernel/cni/cilia-cni", text=given)
        assert done.returncode == 0, done.stdout
        return done.stdout

    machine.run("ip", "netns", "add", "later")
    try:
        address = json.loads(call("ADD"))["ips"][0]["address"]
        assert address in machine.run("ip", "-n", "later", "address").stdout
        machine.systemctl("restart", "cilia-agent")
        block_until(lambda: not agent_problem(cluster))
        assert json.loads(call("ADD"))["ips"][0]["address"] == address
        pins = machine.run("ls", str(cluster.layout.pins)).stdout.split()
        assert sorted(pins) == sorted(os.listdir(cluster.layout.pins))
        call("DEL")
        block_until(lambda: address not in machine.run("ip", "-n", "later", "address").stdout)
    finally:
        machine.run("ip", "netns", "delete", "later")


def test_control_plane_component_runs_as_non_root_in_systemd_sandbox(
    cluster: LocalCluster, policies: Policies, machine: Machine
) -> None:
    settings = settings_of(cluster, "service/policy-1", PolicyConfig).replace("policy-1", "policy-of-systemd")
    settings = re.sub(r'listen = ".*"', 'listen = ""', settings)  # an address of the hub
    machine.write("/etc/cilia/policy.toml", settings)
    machine.systemctl("start", "cilia@policy")
    cluster.kill("service/policy-1")
    try:
        block_until(lambda: policies.cilia("policy", "history").returncode == 0)
        policies.apply(OTHER % (1, 8001))
        assert machine.run("stat", "-c", "%u", f"/proc/{machine.main_pid('cilia@policy')}").stdout.strip() != "0"
    finally:
        cluster.start("service/policy-1")


def test_nats_and_etcd_reload_credentials_automatically(cluster: LocalCluster, machine: Machine) -> None:
    def pki(*words: str) -> None:
        done = machine.run("/opt/cilia/bin/cilia", "--nats", "nats://127.0.0.1", "pki", *words, "--directory", PKI)
        assert (done.returncode, "nats-server" in done.stderr) == (0, words[0] == "init"), (
            f"{done.stderr}{machine.output()}"
        )

    pki("init", "agent.node1")
    machine.run("install", "-m", "755", "/opt/source/deploy/on-change", "/opt/cilia/bin")
    nats, etcd = (cluster.process(name).command[0] for name in ("nats", "etcd"))
    machine.write("/etc/systemd/system/nats-server.service", NATS % nats)
    machine.write("/etc/systemd/system/etcd.service", ETCD % etcd)
    machine.systemctl("start", "nats-server", "etcd", "cilia-credentials@nats", "cilia-credentials@etcd")
    server, first = machine.main_pid("nats-server"), machine.main_pid("etcd")
    pki("rotate")
    pki("revoke", "agent.node1")
    block_until(lambda: machine.main_pid("etcd") not in (0, first))
    assert machine.main_pid("nats-server") == server
    pki("status")


def test_systemd_units_pass_verify_and_security_analysis(machine: Machine) -> None:
    units = (
        "/etc/systemd/system/cilia-agent.service",
        "/etc/systemd/system/cilia@ipam.service",
        "cilia-dns.path",
        "cilia-dns.service",
        "cilia-gateway.socket",
        "cilia-proxy.path",
        "cilia-proxy.service",
    )
    verified = machine.run("systemd-analyze", "verify", "--man=no", *units)
    assert (verified.returncode, verified.stderr) == (0, "")
    for unit, most in (
        ("cilia-agent.service", 55),
        ("cilia-dns.service", 50),
        ("cilia-proxy.service", 55),
        ("cilia-gateway@.service", 55),
        ("cilia@.service", 15),
        ("cilia-control-plane.service", 15),
        ("cilia-credentials@.service", 30),
        ("cilia-issuer.service", 30),
        ("cilia-renew.service", 30),
    ):
        command = ["systemd-analyze", "security", "--offline=true", f"--threshold={most}", str(UNITS / unit)]
        rated = subprocess.run(command, capture_output=True, text=True, check=False)
        assert rated.returncode == 0, rated.stdout


NETWORKD = """
[Service]
Type=notify
ExecStart=/lib/systemd/systemd-networkd
"""
EVERY_DEVICE = """
[Match]
Name=eth0 cilia_* lxc*
[Network]
LinkLocalAddressing=no
"""
"""Such as machines have that want an address on whatever is plugged in."""


def restart_networkd(machine: Machine) -> tuple[str, ...]:
    """Restart networkd; return the states of the devices once it has done with all."""
    machine.systemctl("restart", "systemd-networkd")
    return block_until(lambda: settled_states(machine))


def settled_states(machine: Machine) -> tuple[str, ...]:
    files = machine.run("sh", "-c", "cat /run/systemd/netif/links/*").stdout
    states = re.findall("ADMIN_STATE=(.*)", files)
    return tuple(states) if set(states) <= {"configured", "unmanaged"} else ()


async def test_networkd_restart_does_not_disturb_pods_with_shipped_config(
    cluster: LocalCluster, machine: Machine
) -> None:
    web = await asyncio.to_thread(cluster.pod, "node1", "shop", "web", {"app": "web"})
    client = await asyncio.to_thread(cluster.pod, "node2", "shop", "client", {"app": "client"})
    machine.write("/etc/systemd/system/systemd-networkd.service", NETWORKD)
    machine.write("/etc/systemd/network/50-every-device.network", EVERY_DEVICE)
    machine.systemctl("daemon-reload")
    states = await asyncio.to_thread(restart_networkd, machine)
    assert states.count("configured") > 1, "without them it takes pods' links for its own"
    for name, directory in (("cilia.conf", "networkd.conf.d"), ("10-cilia.network", "network")):
        machine.write(f"/etc/systemd/{directory}/{name}", (UNITS / "networkd" / name).read_text())
    routes = machine.run("ip", "route").stdout
    async with echoing([web], udp=(53,)), steady_udp(client, web.ipv4, 53) as packets:
        for _ in range(3):
            states = await asyncio.to_thread(restart_networkd, machine)
            assert states.count("configured") == 1, "the uplink is its own"
            await packets.wait_for_more(20)
    assert packets.lost == 0
    assert machine.run("ip", "route").stdout == routes
    assert "Unknown" not in machine.output()


UDEVD = """
[Service]
Type=notify
PrivateMounts=yes
PrivateDevices=yes
ExecStartPre=mkdir -p /run/udev
ExecStart=sh -ec 'mount -t sysfs sysfs /sys; mount -t tmpfs tmpfs /run/udev; mkdir /run/udev/rules.d; \\
  cp /lib/udev/rules.d/80-net-setup-link.rules /run/udev/rules.d; mount --bind /run/udev/rules.d /lib/udev/rules.d; \\
  exec /lib/systemd/systemd-udevd'
ExecStopPost=-rmdir /run/udev
"""
"""udevd for the devices of the node's network namespace, and for nothing else of this computer."""


def macs(machine: Machine) -> dict[str, str]:
    """Return the MAC addresses of the node's devices."""
    shown = machine.run("ip", "-br", "link").stdout.splitlines()
    return {line.split()[0].partition("@")[0]: line.split()[2] for line in shown}


async def test_udev_mac_policy_preserves_pod_macs_and_connectivity(cluster: LocalCluster, machine: Machine) -> None:
    """With its MACAddressPolicy=persistent, and without our file for it."""
    machine.write("/etc/systemd/system/udevd.service", UDEVD)
    machine.systemctl("daemon-reload")
    machine.systemctl("start", "udevd")

    def udevadm(*arguments: str) -> None:
        entered = ("nsenter", f"--target={machine.main_pid('udevd')}", "--mount")
        done = machine.run(*entered, "udevadm", *arguments)
        assert done.returncode == 0, done.stderr

    before = macs(machine)
    pods = [await asyncio.to_thread(cluster.pod, "node1", "shop", f"p{number}", {"app": "web"}) for number in range(20)]
    other = await asyncio.to_thread(cluster.pod, "node2", "shop", "other", {"app": "web"})
    await asyncio.to_thread(udevadm, "trigger", "--action=add", "--subsystem-match=net")
    await asyncio.to_thread(udevadm, "settle")
    after = macs(machine)
    assert after["cilia_host"] != before["cilia_host"], "udev has done nothing"
    assert {mac for name, mac in after.items() if name.startswith("lxc")} == {GATEWAY_MAC}
    for pod in pods:
        assert await reaches_icmp(pod, other.ipv4)
        assert await reaches_icmp(other, pod.ipv4)
        assert await reaches_icmp(cluster.host("node1"), pod.ipv4)
        assert await reaches_icmp(pod, cluster.host("node1").ipv4)
    machine.systemctl("stop", "udevd")
