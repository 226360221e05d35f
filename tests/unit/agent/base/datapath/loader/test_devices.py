"""Tests that the agent creates, keeps and removes the node's devices, with a fake netlink."""

import errno
import os
from ipaddress import ip_address
from typing import Any

import pytest
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from cilia.runtime.netlink.requests import IFF_NOARP, IFF_UP, RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK
from cilia.runtime.netlink.rtnetlink import Request, attributes
from cilia.runtime.netlink.tc import RTM_NEWQDISC, TCA_EGRESS_BLOCK, TCA_INGRESS_BLOCK, TCMSG, TcBlocks
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.loader import devices as module
from services.agent.base.datapath.loader.devices import HOST, NET, VXLAN, NodeDevices, ensure_devices
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.base.datapath.netlink.queries import ARPHRD_ETHER, ARPHRD_LOOPBACK, Link
from services.agent.base.errors import LinkFailed
from tests.unit.agent.base.datapath.netlink.test_requests import read

BLOCKS = TcBlocks(0xC111A, 0xC111B)
UNDERLAY = "192.0.2.1"


class Kernel:
    """Devices of a node, made and set by requests as pyroute2 reads them.

    Attributes:
        links: Name -> its index and what was given with it.
        no_link_local: Devices that got no link-local address.
        refuse: Errno that the kernel answers to every request; 0: none.
    """

    def __init__(self, **mtus: int) -> None:
        self.links: dict[str, dict[str, Any]] = {}
        self.bound: dict[int, dict[int, bytes]] = {}
        self.no_link_local: list[int] = []
        self.refuse = 0
        for name, mtu in mtus.items():
            self.add(name, mtu=mtu)
        self.addresses = {UNDERLAY: "eth0"}

    def __enter__(self) -> "Kernel":
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def add(self, name: str, **given: Any) -> None:
        self.links[name] = {"index": len(self.links) + 1, **given}

    def index(self, name: str) -> int:
        return int(self.links.get(name, {"index": 0})["index"])

    def read_addresses(self, _netlink: object) -> list[DeviceAddress]:
        return [DeviceAddress(ip_address(each).packed, 24, self.index(name)) for each, name in self.addresses.items()]

    def read_links(self, _netlink: object) -> dict[int, Link]:
        return {
            link["index"]: Link(name, link["mtu"], link_type=ARPHRD_LOOPBACK if name == "lo" else ARPHRD_ETHER)
            for name, link in self.links.items()
            if "mtu" in link
        }

    def call(self, kind: int, flags: int, body: bytes) -> None:
        if self.refuse:
            raise OSError(self.refuse, os.strerror(self.refuse))
        if kind == RTM_NEWADDR:
            return
        if kind == RTM_NEWQDISC:
            self.bind(body)
            return
        link = read(ifinfmsg, Request(kind, flags, body))
        if kind == RTM_NEWLINK:
            self.make(link)
        elif kind == RTM_DELLINK:
            del self.links[link.get("ifname")]
        else:
            self.set(link)

    def bind(self, body: bytes) -> None:
        ifindex = int.from_bytes(body[4:8], "little")
        if ifindex in self.bound:
            raise FileExistsError
        self.bound[ifindex] = attributes(body[TCMSG.size :])

    def make(self, link: Any) -> None:
        kind, data = link.get("linkinfo").get("kind"), link.get("linkinfo").get("data")
        given = {"mtu": link.get("mtu")} if link.get("mtu") else {}
        self.add(link.get("ifname"), kind=kind, data=data, **given)
        if kind == "veth":
            peer = data.get_attr("VETH_INFO_PEER")
            self.add(peer.get("ifname"), kind=kind, mtu=peer.get("mtu"))

    def set(self, link: Any) -> None:
        found = next(each for each in self.links.values() if each["index"] == link["index"])
        found["flags"] = found.get("flags", 0) & ~link["change"] | link["flags"] & link["change"]
        if link.get("mtu"):
            found["mtu"] = link.get("mtu")
        if link.get("af_spec"):
            self.no_link_local.append(link["index"])


@pytest.fixture
def kernel(monkeypatch: pytest.MonkeyPatch) -> Kernel:
    made = Kernel(lo=65_536, eth0=1500, eth1=9000)
    monkeypatch.setattr(module, "RtNetlink", lambda: made)
    monkeypatch.setattr(module, "ifindex", made.index)
    monkeypatch.setattr(module, "read_addresses", made.read_addresses)
    monkeypatch.setattr(module, "enable_forwarding", lambda *_, **__: [])
    monkeypatch.setattr(module, "enable_ipv6", lambda _: None)
    monkeypatch.setattr(module, "loosen_rp_filter", lambda _: None)
    monkeypatch.setattr(module, "reads_ipsec_policies", lambda: False)
    monkeypatch.setattr(module, "has_ipsec_policies", lambda: False)
    monkeypatch.setattr(module, "read_links", made.read_links)
    return made


def ensure(*uplinks: str, before: NodeDevices | None = None, **settings: Any) -> NodeDevices:
    return ensure_devices(Config(node="node1", ipv4=UNDERLAY, uplinks=uplinks, **settings), BLOCKS, before)


def test_new_node_gets_host_veth_pair_and_vxlan_device(kernel: Kernel) -> None:
    found = ensure()
    assert (found.host, found.net, found.vxlan) == tuple(map(kernel.index, (HOST, NET, VXLAN)))
    assert (found.uplinks, found.hooked_names, found.mtu_bytes) == ((kernel.index("eth0"),), ("eth0", "eth1"), 1450)
    vxlan = kernel.links[VXLAN]
    options = {name: vxlan["data"].get(name) for name in ("vxlan_port", "vxlan_collect_metadata", "vxlan_learning")}
    assert (vxlan["kind"], *options.values()) == ("vxlan", 8472, 1, 0)
    assert vxlan["flags"] == IFF_UP | IFF_NOARP
    bound = kernel.bound[found.net]
    assert (bound[TCA_INGRESS_BLOCK], bound[TCA_EGRESS_BLOCK]) == tuple(each.to_bytes(4, "little") for each in BLOCKS)
    assert len(kernel.bound) == 1


def test_cilia_devices_are_up_with_pod_mtu_and_no_link_local_address(kernel: Kernel) -> None:
    found = ensure()
    for name in (HOST, NET, VXLAN):
        assert (kernel.links[name]["mtu"], kernel.links[name]["flags"] & IFF_UP) == (1450, IFF_UP)
    assert kernel.no_link_local == [found.host, found.net, found.vxlan]
    assert "flags" not in kernel.links["eth0"]


def test_agent_reuses_existing_network_devices(kernel: Kernel) -> None:
    first = ensure()
    count = len(kernel.links)
    assert ensure() == first
    assert len(kernel.links) == count


def test_switch_to_native_routing_removes_overlay_device(kernel: Kernel) -> None:
    ensure()
    found = ensure(routing=RoutingMode.NATIVE)
    assert (found.vxlan, found.mtu_bytes) == (0, 1500)
    assert VXLAN not in kernel.links
    assert kernel.links[HOST]["mtu"] == 1500


def test_configured_uplinks_replace_underlay_device(kernel: Kernel) -> None:
    found = ensure("eth1", "eth0")
    assert found.uplinks == (kernel.index("eth1"), kernel.index("eth0"))
    assert found.mtu_bytes == 1450


@pytest.mark.parametrize(
    ("settings", "mtu"), [({"mtu": 9000}, 8950), ({"mtu": 1280}, 1230), ({"mtu": 1280, "pool6": "default6"}, 1280)]
)
def test_mtu_setting_overrides_underlay_but_respects_ipv6_minimum(kernel: Kernel, settings, mtu) -> None:
    assert ensure(**settings).mtu_bytes == kernel.links[VXLAN]["mtu"] == mtu


def test_running_agent_reports_missing_node_address_or_uplink(kernel: Kernel) -> None:
    before = ensure("eth1")
    kernel.addresses = {}
    del kernel.links["eth1"]
    found = ensure("eth1", before=before)
    assert (found.mtu_bytes, found.hooked) == (1450, ())
    assert found.problems == (
        "no device has the node's address 192.0.2.1",
        "no device matches 'eth1' (setting 'uplinks')",
    )


def test_a_node_with_its_address_on_lo_takes_the_smallest_mtu_of_its_uplinks(kernel: Kernel) -> None:
    kernel.addresses = {UNDERLAY: "lo"}
    assert ensure().mtu_bytes == 1450
    for name in ("eth0", "eth1"):
        del kernel.links[name]["mtu"]
    assert ensure(routing=RoutingMode.NATIVE).mtu_bytes == 65_535


def test_unassigned_underlay_address_raises_error(kernel: Kernel) -> None:
    kernel.addresses = {}
    with pytest.raises(LinkFailed, match=r"the device with address 192\.0\.2\.1"):
        ensure()
    assert HOST not in kernel.links


def test_missing_uplink_error_names_device_and_setting(kernel: Kernel) -> None:
    with pytest.raises(LinkFailed, match=r"'eth9'.*setting 'uplinks'"):
        ensure("eth0", "eth9")


def test_device_creation_failure_includes_kernel_reason(kernel: Kernel) -> None:
    kernel.refuse = errno.EOPNOTSUPP
    with pytest.raises(LinkFailed, match=r"creation of cilia_.*Operation not supported"):
        ensure()
