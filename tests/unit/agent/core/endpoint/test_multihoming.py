"""A container with two links sends each packet through the link that has its source address."""

import os
import subprocess

import pytest
from msgspec.structs import replace

from cilia.contracts.networks import NetworkMembership
from cilia.runtime.net.netns import inside, new_netns
from services.agent.core.endpoint.multihoming import plan_routing, write_routing
from tests.unit.agent.core.endpoint.test_store import pod


def linked(number, segment, netns):
    addresses = {
        "ipv4": f"10.1.0.{number}",
        "ipv6": f"fd00::{number}",
        "gateway": "10.1.0.1",
        "gateway_ipv6": "fd00::1",
    }
    return replace(
        pod(number), ifindex=100 + number, membership=NetworkMembership((), attached=segment), netns=netns, **addresses
    )


def ip(netns, *lines):
    with inside(netns):
        return subprocess.check_output(["ip", "-batch", "-"], input="\n".join(lines), text=True)


@pytest.fixture
def container():
    """A namespace with the links eth2 and eth3, and Docker's routes through the first."""
    opened = new_netns(), new_netns()
    node, netns = (f"/proc/{os.getpid()}/fd/{each}" for each in opened)
    for n in (2, 3):
        ip(node, f"link add lxc{n} index {100 + n} up type veth peer name eth{n} netns {netns}")
        ip(netns, f"addr add 10.1.0.{n} dev eth{n}", f"addr add fd00::{n} dev eth{n} nodad", f"link set eth{n} up")
    for gateway in ("10.1.0.1", "fd00::1"):
        ip(netns, f"route add {gateway} dev eth2", f"route add default via {gateway}")
    yield netns
    for each in opened:
        os.close(each)


@pytest.mark.parametrize("net", ["10.1.0.", "fd00::"])
def test_container_on_two_docker_networks_routes_by_source_then_by_peer(container, net):
    front, back, peer = linked(2, "front", container), linked(3, "back", container), linked(4, "back", "/other")
    (routing,) = plan_routing([front, back, peer]).values()
    assert write_routing(container, routing) == {2: "eth2", 3: "eth3"}
    for query, device in (("9", "eth2"), ("4", "eth3"), (f"9 from {net}3", "eth3"), (f"4 from {net}2", "eth2")):
        assert f"dev {device}" in ip(container, f"route get {net}{query}")
    write_routing(container, plan_routing([front, back])[container])
    assert "dev eth2" in ip(container, f"route get {net}4")
    ip(container, "link del eth2")
    assert "dev eth3" in ip(container, f"route get {net}9")
    with pytest.raises(OSError, match="No such device"):
        write_routing(container, routing)
