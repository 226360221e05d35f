"""Tests the CNI plugin by calling it directly, as libcni does."""

import asyncio
import json
import random
import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import delete_namespace
from cilia.runtime.net.netns import inside
from laboratory.runtimes.plugin import Plugin
from laboratory.traffic.attempts import reaches_icmp
from laboratory.traffic.bulk_transfer import transfer
from laboratory.wait import wait_until
from services.agent.base.datapath.netlink.rates import BURST_SECONDS
from tests.cluster.cni.conftest import NODE
from tests.cluster.cni.node import endpoints, holdings
from tests.cluster.convergence import converge

pytestmark = pytest.mark.cluster

PORT = 7000
NewNetns = Callable[[], str]


def machine(netns: str, document: dict[str, list[dict[str, str]]]) -> Machine:
    """Return a container by its network namespace and the plugin's result."""
    ipv4, ipv6 = (each["address"].partition("/")[0] for each in document["ips"])
    return Machine(name=netns, ipv4=ipv4, ipv6=ipv6, network=netns)


async def test_container_has_connectivity_from_cni_add_until_del(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    before = holdings(cluster, NODE)
    other = cluster.pod("node2", "shop", "web", {"app": "web"})
    netns = new_netns()
    added = plugin.call("ADD", "one", netns, environment={"CNI_ARGS": "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=db"})
    assert added.status == 0
    container = machine(netns, added.document)
    assert await reaches_icmp(container, other.ipv4)
    assert await reaches_icmp(container, other.ipv6)
    assert plugin.call("ADD", "one", netns, environment={"CNI_ARGS": "K8S_POD_NAMESPACE=shop"}) == added
    assert plugin.call("CHECK", "one", netns, configuration={"prevResult": added.document}) == (0, b"")
    for netns_of_deletion in (netns, "", "nowhere", ""):
        assert plugin.call("DEL", "one", netns_of_deletion) == (0, b"")
    assert plugin.call("CHECK", "one", netns, configuration={"prevResult": added.document}).document["code"] == 3
    await wait_until(lambda: holdings(cluster, NODE) == before)


@pytest.mark.parametrize("peers_node", [NODE, "node2"])
async def test_container_bandwidth_limit_applies_in_both_directions(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns, peers_node: str
) -> None:
    """However long it takes on a busy machine: the longer, the more bytes it may have been."""
    limits = {"ingressRate": 40_000_000, "ingressBurst": 2**31 - 1, "egressRate": 20_000_000, "egressBurst": 2**31 - 1}
    netns, other = new_netns(), cluster.pod(peers_node, "shop", "peer", {"app": "web"})
    added = plugin.call("ADD", "slow", netns, configuration={"runtimeConfig": {"bandwidth": limits}})
    container = machine(netns, added.document)
    for sender, receiver, rate in ((other, container, 40_000_000), (container, other, 20_000_000)):
        for address in receiver.addresses:
            sent = await transfer(sender, receiver, address, PORT, megabytes=2)
            assert sent.received == sent.sent
            assert sent.bytes_received <= rate / 8 * (sent.seconds + BURST_SECONDS)
    plugin.call("DEL", "slow", netns)


async def test_no_packet_passes_after_cni_del_returns(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    server, netns = cluster.pod(NODE, "shop", "web", {"app": "web"}), new_netns()
    inbox = server.listen(PORT, socket.SOCK_DGRAM)
    for number in range(20):
        container = machine(netns, plugin.call("ADD", f"c{number}", netns).document)
        with container.open_socket(socket.SOCK_DGRAM, to=server.ipv4) as known, suppress(OSError):
            known.connect((server.ipv4, PORT))
            known.send(b"before")
            assert await wait_until(partial(received, inbox)) == b"before"
            assert plugin.call("DEL", f"c{number}", netns).status == 0
            while True:  # until the link has gone, too
                known.send(b"after")
                assert received(inbox) == b""


def received(inbox: socket.socket) -> bytes:
    """Return a datagram that has come, or nothing."""
    try:
        return inbox.recv(64)
    except BlockingIOError:
        return b""


@pytest.mark.parametrize("version", ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"])
def test_cni_result_matches_requested_spec_version(plugin: Plugin, new_netns: NewNetns, version: str) -> None:
    netns = new_netns()
    result = plugin.call("ADD", version, netns, configuration={"cniVersion": version}).document
    assert result["cniVersion"] == version
    outside, inside = result["interfaces"]
    assert (inside["name"], inside["sandbox"], "sandbox" in outside) == ("eth0", f"/run/netns/{netns}", False)
    assert all(len(bytes.fromhex(each["mac"].replace(":", ""))) == 6 for each in result["interfaces"])
    assert [each["interface"] for each in result["ips"]] == [1, 1]
    assert [each.get("version") for each in result["ips"]] == (["4", "6"] if version < "1" else [None, None])
    assert plugin.call("DEL", version, netns, configuration={"cniVersion": version}) == (0, b"")


def test_cni_version_command_works_without_agent(plugin: Plugin) -> None:
    answer = plugin.call_plainly({"CNI_COMMAND": "VERSION"}, b'{"cniVersion": "1.0.0"}')
    assert answer.document == {
        "cniVersion": "1.0.0",
        "supportedVersions": ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"],
    }


def test_cni_del_fails_if_agent_is_down_and_deletion_queue_is_unwritable(plugin: Plugin) -> None:
    nowhere = {"socket": "/run/nowhere.cni", "deletions": "/dev/null/deletions"}
    answer = plugin.call("DEL", "lost", configuration=nowhere)
    assert (answer.status, answer.document["code"], answer.document["details"]) == (1, 5, "/dev/null/deletions")


def test_pod_annotations_cannot_override_cni_plugin_socket_or_queue_path(plugin: Plugin, new_netns: NewNetns) -> None:
    netns, elsewhere = new_netns(), {"socket": "/tmp/elsewhere", "deletions": "/tmp/elsewhere"}
    given = json.dumps({"runtimeConfig": {"io.kubernetes.cri.pod-annotations": elsewhere}, **plugin.configuration})
    quoted = json.dumps({"note": json.dumps(elsewhere), **json.loads(given)}).encode()
    for command in ("ADD", "DEL"):
        assert plugin.call_plainly(plugin.environment(command, "sly", netns), quoted).status == 0


async def test_late_cni_del_of_old_container_spares_pods_new_container(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    named = {"CNI_ARGS": "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=db-0"}
    other = cluster.pod("node2", "shop", "web", {"app": "web"})
    old, new = new_netns(), new_netns()
    assert plugin.call("ADD", "old", old, environment=named).status == 0
    container = machine(new, plugin.call("ADD", "new", new, environment=named).document)
    assert plugin.call("DEL", "old", old, environment=named).status == 0
    assert await reaches_icmp(container, other.ipv4)
    await wait_until(lambda: len(endpoints(cluster, NODE)) == 1)
    (left,) = endpoints(cluster, NODE)
    assert (left.name, left.attachment, left.state) == ("db-0", "cilia/new/eth0", "ready")
    plugin.call("DEL", "new", new)


async def test_cni_del_cleans_up_after_killed_add(cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns) -> None:
    before, netns, chance = holdings(cluster, NODE), new_netns(), random.Random(3)
    given = json.dumps(plugin.configuration).encode()
    for number in range(200):
        container = f"killed{number}"
        with plugin.start(plugin.environment("ADD", container, netns)) as process:
            assert process.stdin is not None
            process.stdin.write(given)
            process.stdin.close()
            await asyncio.sleep(chance.uniform(0, 0.012))
            process.kill()
        assert plugin.call("DEL", container, netns).status == 0
    await wait_until(lambda: holdings(cluster, NODE) == before)
    assert plugin.call("ADD", "after", netns).status == 0
    assert plugin.call("DEL", "after", netns).status == 0


async def test_adding_and_deleting_200_containers_concurrently_leaks_nothing(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    before, spaces = holdings(cluster, NODE), [new_netns() for _ in range(8)]

    def live(worker: int) -> list[str]:
        addresses = []
        for number in range(25):
            container = f"c{worker}-{number}"
            added = plugin.call("ADD", container, spaces[worker], configuration={"labels": {"app": f"a{number % 5}"}})
            assert added.status == 0, added.output
            addresses.append(added.document["ips"][0]["address"])
            assert plugin.call("DEL", container, spaces[worker]) == (0, b"")
        return addresses

    with ThreadPoolExecutor(8) as threads:
        taken = [address for addresses in threads.map(live, range(8)) for address in addresses]
    assert len(taken) == 200
    await wait_until(lambda: holdings(cluster, NODE) == before)
    await converge(cluster)


async def test_cni_del_succeeds_if_veth_netns_or_container_is_already_gone(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    before = holdings(cluster, NODE)
    for container in ("link", "namespace"):
        netns = new_netns()
        assert plugin.call("ADD", container, netns).status == 0
        if container == "link":
            subprocess.run(["ip", "-n", netns, "link", "delete", "eth0"], check=True)
        else:
            delete_namespace(netns)
        for name in (netns, netns, ""):
            assert plugin.call("DEL", container, name) == (0, b"")
    assert plugin.call("DEL", "never-there", "nowhere") == (0, b"")
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_cni_gc_removes_containers_unknown_to_runtime(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    for name in ("stays", "goes"):
        assert plugin.call("ADD", name, new_netns()).status == 0
    other = plugin.call("ADD", "others", new_netns(), configuration={"name": "other"})
    assert other.status == 0
    valid = {"cni.dev/valid-attachments": [{"containerID": "stays", "ifname": "eth0"}]}
    assert plugin.call("GC", configuration={"cniVersion": "1.1.0", **valid}) == (0, b"")
    await wait_until(lambda: len(endpoints(cluster, NODE)) == 2)
    assert {each.attachment for each in endpoints(cluster, NODE)} == {"cilia/stays/eth0", "other/others/eth0"}
    for name in ("stays", "others"):
        plugin.call("DEL", name)


async def test_cni_gc_spares_live_containers_of_other_runtime(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    """Podman and CRI-O read the same configuration, and neither knows the other's containers."""
    before = holdings(cluster, NODE)
    netns = new_netns()
    with inside(netns_path(netns)):
        process = subprocess.Popen(["sleep", "600"])
    try:
        assert plugin.call("ADD", "podmans", netns).status == 0
        assert plugin.call("GC", configuration={"cniVersion": "1.1.0", "cni.dev/valid-attachments": []}) == (0, b"")
        assert [each.state for each in endpoints(cluster, NODE)] == ["ready"]
    finally:
        process.kill()
        process.wait()
    assert plugin.call("GC", configuration={"cniVersion": "1.1.0", "cni.dev/valid-attachments": None}) == (0, b"")
    await wait_until(lambda: holdings(cluster, NODE) == before)


async def test_cni_deletions_are_queued_on_disk_while_agent_is_down(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    before, spaces = holdings(cluster, NODE), [new_netns() for _ in range(21)]
    for number, netns in enumerate(spaces[:20]):
        assert plugin.call("ADD", f"c{number}", netns).status == 0
    cluster.kill(f"agent/{NODE}")
    assert plugin.call("STATUS", configuration={"cniVersion": "1.1.0"}) == (0, b"")
    assert plugin.call("ADD", "late", spaces[20]).document["code"] == 11
    for number, netns in enumerate(spaces[:10]):
        delete_namespace(netns)
        assert plugin.call("DEL", f"c{number}") == (0, b"")
    starting = asyncio.create_task(asyncio.to_thread(cluster.start, f"agent/{NODE}"))
    for number, netns in enumerate(spaces[10:20], 10):
        assert await asyncio.to_thread(plugin.call, "DEL", f"c{number}", netns) == (0, b"")
        await asyncio.sleep(0.1)
    await starting
    await wait_until(lambda: holdings(cluster, NODE) == before)
    assert plugin.call("STATUS", configuration={"cniVersion": "1.1.0"}) == (0, b"")


async def test_delayed_cni_del_spares_recreated_container(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    netns = new_netns()
    assert plugin.call("ADD", "again", netns).status == 0
    cluster.freeze(f"agent/{NODE}")
    try:
        assert await asyncio.to_thread(plugin.call, "DEL", "again", netns) == (0, b"")
    finally:
        cluster.thaw(f"agent/{NODE}")
    assert plugin.call("ADD", "again", netns).status == 0
    assert not list((cluster.layout.node_state(NODE) / "deletions").glob("*.del"))
    (left,) = endpoints(cluster, NODE)
    assert (left.attachment, left.state) == ("cilia/again/eth0", "ready")
    plugin.call("DEL", "again", netns)


async def test_second_network_attachment_of_container_is_rejected(
    cluster: LocalCluster, plugin: Plugin, new_netns: NewNetns
) -> None:
    """Both would be its way to everywhere (projectcalico/calico#5962)."""
    before, netns = holdings(cluster, NODE), new_netns()
    assert plugin.call("ADD", "both", netns).status == 0
    second = plugin.call("ADD", "both", netns, configuration={"name": "db"}, environment={"CNI_IFNAME": "eth1"})
    assert second.document["code"] == 101
    assert "the container already has a default route from another network" in second.document["msg"]
    assert plugin.call("DEL", "both", netns) == (0, b"")
    await wait_until(lambda: holdings(cluster, NODE) == before)
