"""``cilia status`` names each broken forwarding path and each failing repair, and then recovers."""

import json
import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from cilia.contracts.agent import AgentStatus, LoopName
from cilia.contracts.agent_events import AgentEvents
from cilia.contracts.messages import Empty
from cilia.contracts.node_health import PeerHealth
from cilia.kernel.datapath.links import Link
from laboratory.cluster import LocalCluster
from laboratory.faults import firewalls
from laboratory.partitions import partition
from laboratory.wait import block_until
from services.agent.features.node_health.link import HEALTH_DEVICE
from services.agent.features.node_health.listeners import BACKLOG
from tests.cluster.commands.shell import Shell, pings

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2")
SETTINGS = {
    "health-period-seconds": "0.2",
    "health-timeout-seconds": "0.2",
    "drift-seconds": "0.5",
    "nat-quota": "16",  # the probes must outlast their quota
}
HALF_A_FLOW = """
table inet half {
    chain raw { type filter hook prerouting priority raw; iifname "eth0" meta l4proto tcp notrack; }
    chain forward { type filter hook forward priority 0; ct state invalid drop; }
}
"""
"""Netfilter tracks only the TCP packets that pods send, as if the others had bypassed it."""
DENY_ALL = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: deny-all}
spec:
  endpointSelector: {}
  ingressDeny: [{fromEntities: [all]}]
  egressDeny: [{toEntities: [all]}]
"""
Firewall = Callable[[str], None]


@pytest.fixture(scope="module", params=["overlay", "native"])
def routing(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def cluster(routing: str) -> Iterator[LocalCluster]:
    settings = {"routing": routing, **SETTINGS}
    started = LocalCluster.up(f"paths-{os.getpid()}", nodes=2, agent_settings=settings, forks=True)
    try:
        for node in NODES:
            firewalls.set_firewall(started.layout.namespace(node), firewalls.USUAL)
        yield started
    finally:
        started.down()


@pytest.fixture
def cilia(cluster: LocalCluster, tmp_path: Path) -> Shell:
    return Shell(cluster, tmp_path)


@pytest.fixture(autouse=True)
def well(cluster: LocalCluster) -> None:
    await_health(cluster)


@pytest.fixture
def node1_firewall(cluster: LocalCluster, undo: ExitStack) -> Firewall:
    def replace(rules: str) -> None:
        firewalls.set_firewall(cluster.layout.namespace("node1"), rules)

    undo.callback(replace, firewalls.USUAL)
    return replace


def status(cluster: LocalCluster, node: str = "node1") -> AgentStatus:
    return cluster.agent_call(node, "status", Empty(), AgentStatus)


def cells(cluster: LocalCluster, *nodes: str) -> list[PeerHealth]:
    return [peer for node in nodes or NODES if (row := status(cluster, node).health) for peer in row.peers]


def await_health(cluster: LocalCluster) -> None:
    well = [("reachable", True)] * 2
    block_until(lambda: [(cell.state, cell.endpoint_probed) for cell in cells(cluster)] == well)


def await_visits(cluster: LocalCluster, visits: int) -> None:
    """Wait until node1 has probed node2 the given number of times."""
    seen: set[int] = set()

    def are_done() -> bool:
        seen.update(cell.probed_ns for cell in cells(cluster, "node1"))
        return len(seen) > visits

    block_until(are_done)


def alarms(cluster: LocalCluster) -> int:
    events = cluster.agent_call("node1", "events", Empty(), AgentEvents).events
    return sum(each.kind == "node-unreachable" for each in events)


def restart(cluster: LocalCluster, undo: ExitStack, node: str = "node1", **settings: str) -> None:
    cluster.restart(f"agent/{node}", settings={name.replace("_", "-"): value for name, value in settings.items()})
    undo.callback(cluster.restart, f"agent/{node}")


def on_node1(cluster: LocalCluster, command: str) -> None:
    subprocess.run(["ip", "netns", "exec", cluster.layout.namespace("node1"), *command.split()], check=True)


def test_status_is_degraded_if_forward_chain_drops_host_routed_pod_traffic(
    cluster: LocalCluster, routing: str, cilia: Shell, node1_firewall: Firewall, undo: ExitStack
) -> None:
    restart(cluster, undo, host_routing="stack")  # under Docker's rules
    first = "from pod to pod, nor " * (routing == "native")
    said = f"no answer {first}from a pod to the node's address, nor at a NodePort"
    assert cilia.until("status", "DEGRADED: connectivity:", f"node2 unreachable node1 {said}").code == 1
    node1_firewall(firewalls.KUBE_PROXY)
    await_health(cluster)
    assert cilia.until("status", "connectivity OK 2 of 2 paths probed, 0 failing").code == 0


def test_health_probes_detect_firewall_that_sees_only_one_flow_direction(
    cluster: LocalCluster, routing: str, cilia: Shell, node1_firewall: Firewall, undo: ExitStack
) -> None:
    node1_firewall(HALF_A_FLOW)
    restart(cluster, undo, host_routing="stack")
    said = {
        "native": "node2 unreachable node1 no answer from pod to pod by TCP, nor at a NodePort",
        "overlay": "node2 impaired node1 no answer at a NodePort",
    }
    cilia.until("status", said[routing])
    node1_firewall(firewalls.KUBE_PROXY)
    await_health(cluster)


def test_blocked_node_port_health_probe_causes_only_status_warning(cluster: LocalCluster, cilia: Shell) -> None:
    with partition(cluster, "node1", "node2", only="tcp dport 4241"):
        assert (
            cilia.until("status", "WARNING the path from node2 to node1 is impaired: no answer at a NodePort;").code
            == 0
        )


def test_detached_uplink_bpf_program_fails_health_probes_if_reattach_fails(cluster: LocalCluster, cilia: Shell) -> None:
    (pin,) = (cluster.layout.pins / "node1").glob("link_from_uplink_*")
    cluster.freeze("agent/node1")
    try:
        with Link.open_pinned(pin) as link:
            link.detach()
        pin.unlink()
        pin.mkdir()  # the agent cannot pin a new link here
    finally:
        cluster.thaw("agent/node1")
    try:
        repair = "degraded: failed to check and repair the programs"
        assert cilia.until("status", repair, "node2 unreachable node1 no answer from").code == 1
    finally:
        pin.rmdir()
    await_health(cluster)
    assert cilia.until("status", "agents OK 2 of 2 ready").code == 0


def test_failed_sysctl_repair_makes_cilia_status_degraded(cluster: LocalCluster, cilia: Shell, undo: ExitStack) -> None:
    directory = "/proc/sys/net/ipv4/conf/eth0"
    cluster.kill("agent/node1")
    read_only = f'mount --bind -o ro {directory} {directory} && exec "$@"'
    cluster.start("agent/node1", prefix=("unshare", "--mount", "sh", "-c", read_only, "sh"))
    undo.callback(cluster.restart, "agent/node1")
    on_node1(cluster, "sysctl -qw net.ipv4.conf.eth0.forwarding=0")
    assert cilia.until("status", "failed to set the sysctl net.ipv4.conf.eth0.forwarding to 1").code == 1
    subprocess.run(["nsenter", "--mount", "--net", f"--target={status(cluster).pid}", "umount", directory], check=True)
    cilia.until("status", "agents OK 2 of 2 ready")


def test_failed_route_repair_makes_cilia_status_degraded(cluster: LocalCluster, routing: str) -> None:
    """The kernel refuses an IPv6 route whose gateway is one of the device's own addresses."""
    if routing == "native":
        pytest.skip("native routing has no tunnel")
    on_node1(cluster, "ip address add fe80::1/128 dev cilia_vxlan nodad")
    try:
        on_node1(cluster, "ip -6 route flush via fe80::1 dev cilia_vxlan")
        block_until(lambda: status(cluster).ailment.startswith("failed to update route to "))
        block_until(lambda: status(cluster).state == "degraded")
    finally:
        on_node1(cluster, "ip address del fe80::1/128 dev cilia_vxlan")
    block_until(lambda: status(cluster).state == "ready")
    await_visits(cluster, 2)


def test_health_probes_pass_while_default_deny_blocks_pod_to_health_endpoint(
    cluster: LocalCluster, cilia: Shell
) -> None:
    pod, before = cluster.pod("node1", "shop", "web", {"app": "web"}), alarms(cluster)
    endpoints = [block.partition("/")[0] for node in NODES for block in status(cluster, node).pod_cidrs]
    try:
        assert all(pings(pod, address) for address in endpoints)
        cilia("apply -f - --wait", DENY_ALL)
        await_visits(cluster, 3)
        assert not any(pings(pod, address) for address in endpoints[::2])
    finally:
        cilia("policy delete deny-all", code=None)
        cluster.pods.pop().delete()
    assert alarms(cluster) == before


def test_health_endpoint_is_hidden_from_endpoints_services_and_flows(cluster: LocalCluster, cilia: Shell) -> None:
    await_visits(cluster, 3)
    loops = {loop.name: loop for loop in status(cluster).loops}
    assert (status(cluster).endpoints, loops[LoopName.SERVICES].desired) == (0, 0)
    assert LoopName.SOCKETS not in loops
    assert json.loads(cilia("endpoint list -o json").out) == []


def test_health_probes_raise_no_alarm_if_peer_agent_is_frozen_killed_or_not_probing(
    cluster: LocalCluster, undo: ExitStack
) -> None:
    before, address = alarms(cluster), status(cluster, "node2").pod_cidrs[0].partition("/")[0]
    cluster.freeze("agent/node2")
    try:
        await_visits(cluster, 2)
        assert cells(cluster, "node1")[0].endpoint_probed
        for _ in range(BACKLOG + 1):  # fill the accept queue, as a long freeze does
            with closing(cluster.host("node2").open_socket(socket.SOCK_STREAM)) as client:
                client.settimeout(0.02)
                if not client.connect_ex((address, 4240)):
                    client.send(b"?")
        await_visits(cluster, 2)
    finally:
        cluster.kill("agent/node2")
    await_visits(cluster, 2)
    cluster.start("agent/node2", settings={"health-period-seconds": "0"})
    undo.callback(cluster.restart, "agent/node2")
    await_visits(cluster, 2)
    assert ([cell.endpoint_probed for cell in cells(cluster, "node1")], alarms(cluster)) == ([False], before)


def test_health_probe_port_taken_by_host_server_is_reported_in_status(cluster: LocalCluster) -> None:
    address = cluster.state.nodes[0].ipv4
    with closing(cluster.host("node1").open_socket(socket.SOCK_STREAM)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind((address, 4241))
        server.listen()
        server.settimeout(10)
        block_until(lambda: "a process on the host uses TCP port 4241" in status(cluster).health.endpoint_error)
        with closing(cluster.host("node2").open_socket(socket.SOCK_STREAM)) as client:
            client.settimeout(10)
            client.connect((address, 4241))
            server.accept()[0].close()
    await_health(cluster)


def test_deleted_health_endpoint_interface_is_recreated(cluster: LocalCluster) -> None:
    on_node1(cluster, f"ip link del {HEALTH_DEVICE}")
    namespace = cluster.layout.namespace("node1")
    block_until(lambda: HEALTH_DEVICE in subprocess.check_output(["ip", "-n", namespace, "link"], text=True))
    await_visits(cluster, 2)
    await_health(cluster)


def test_node_port_health_probe_passes_with_masquerading_off(cluster: LocalCluster, undo: ExitStack) -> None:
    restart(cluster, undo, masquerade="false")
    await_health(cluster)
    assert alarms(cluster) == 0
