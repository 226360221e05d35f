"""Tests that the map of pods with socket load balancing follows the pods and is repaired after
drift.
"""

from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.structs import SocketPod
from cilia.contracts.ids import EndpointId
from laboratory.simulation.kernel.maps import MemoryObjects
from services.agent.base.address import parse_packed
from services.agent.core.endpoint.store import Pod
from services.agent.features.sockets.subsystem import SocketPods

POD = Pod(
    id=EndpointId(1),
    namespace="shop",
    name="web",
    netns="/run/netns/web",
    interface="eth0",
    host_interface="lxc1",
    mac="",
    ipv4="10.1.0.1",
    gateway="",
    labels=(),
    ifindex=9,
    netns_cookie=7,
)
ENTRY = SocketPod(parse_packed(POD.ipv4), bytes(16))


def test_pod_is_in_socket_lb_map_from_veth_creation_until_disconnect() -> None:
    objects = MemoryObjects().loaded
    pods, found = SocketPods(objects, ()), []
    for stage in (replace(POD, ifindex=0), POD, replace(POD, disconnecting=True), replace(POD, netns_cookie=0)):
        pods.on_pod_change(None, stage)
        found.append(objects.map(maps.SOCKET_PODS).items())
    assert found == [[], [(7, ENTRY)], [], []]


def test_agent_restart_prunes_stale_pods_from_socket_lb_map() -> None:
    objects = MemoryObjects().loaded
    for pods in ([POD], []):
        SocketPods(objects, pods)
        assert len(objects.map(maps.SOCKET_PODS).items()) == len(pods)


def test_full_socket_lb_map_does_not_block_pod_creation() -> None:
    objects = MemoryObjects(cilia_socket_pods=1).loaded
    SocketPods(objects, [POD]).on_pod_change(None, replace(POD, netns_cookie=8))
    assert objects.map(maps.SOCKET_PODS).items() == [(7, ENTRY)]


async def test_socket_lb_map_drift_check_reports_external_change_but_not_vanished_pod() -> None:
    objects, present = MemoryObjects().loaded, [POD]
    pods, table = SocketPods(objects, present), objects.map(maps.SOCKET_PODS)
    table.delete(7)
    table.update(1, ENTRY)
    assert ((await pods.check_drift())[0].total, table.items()) == (2, [(7, ENTRY)])
    present.clear()
    assert ((await pods.check_drift())[0].total, table.items()) == (0, [])
