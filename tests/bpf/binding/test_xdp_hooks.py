"""Tests that XDP attaches natively to uplinks that can run it without packet loss, and that the
status gives the reason for other uplinks.
"""

import json
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.underlay import Offload, configure_xdp_peer, set_offload
from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.links import AttachType, Link, ensure_attached
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.net.netns import inside, new_netns
from services.agent.base.config import Config
from services.agent.base.datapath.loader import datapath
from services.agent.base.datapath.loader.attachments import XDP_LINKS
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.programs import XDP_FLAGS_DRV_MODE, XdpHooks, why_xdp_unsafe
from services.agent.base.datapath.netlink.drivers import Driver, netdev_family, read_drivers
from services.agent.core.balancer.settings import BalancerConfig

pytestmark = pytest.mark.skipif(not netdev_family(), reason="this kernel does not report the XDP features of devices")
UPLINK, BRIDGE = 20, 21
NATIVE = 1


@pytest.fixture
def config(pins: Path) -> Iterator[Config]:
    """Settings of a node, in whose namespace the test runs: eth0 with its other end, and br0."""
    with Descriptor(new_netns()) as netns, inside(f"/proc/self/fd/{netns.fileno()}"):
        made = [f"link add eth0 index {UPLINK} type veth peer name port", f"link add br0 index {BRIDGE} type bridge"]
        ip("", [*made, "link set port up", "link set eth0 up"])
        configure_xdp_peer("port")
        yield Config(
            node=NodeName("here"), ipv4="192.0.2.1", pin_directory=str(pins), balancer=BalancerConfig(xdp=True)
        )


def started(config: Config, *uplinks: int) -> closing[XdpHooks]:
    hooks = XdpHooks(config, NodeDevices(host=0, net=0, vxlan=0, uplinks=uplinks, mtu_bytes=1500))
    hooks.install(config)
    return closing(hooks)


def program() -> int:
    """Return the id of the program in the driver of eth0; 0: none."""
    (device,) = json.loads(subprocess.check_output(["ip", "-j", "link", "show", "eth0"]))
    return int(device["xdp"]["prog"]["id"]) if device.get("xdp", {}).get("mode") == NATIVE else 0


def test_xdp_program_survives_agent_exit_until_replaced_or_disabled(config: Config) -> None:
    with started(config, UPLINK, BRIDGE) as hooks:
        assert hooks.status().desired == 1
        assert hooks.status().last_error.startswith(
            "load balancing uses TC instead of XDP: br0: its driver does not support XDP"
        )
    assert (first := program())
    with started(config, UPLINK) as hooks:
        assert program() not in (0, first)
        with Link.open_pinned(next(Path(config.pin_directory, XDP_LINKS).iterdir())) as link:
            link.detach()
        assert hooks.repair() == [f"link_balance_xdp_{UPLINK} was detached or replaced"]
        assert program()
    with started(replace(config, balancer=BalancerConfig()), UPLINK):
        assert not program()


def test_xdp_falls_back_to_tc_while_uplink_lacks_native_support(config: Config) -> None:
    """XDP falls back to tc while the veth peer lacks NAPI, but not for a jumbo MTU."""
    with started(config, UPLINK) as hooks:

        def look() -> str:
            assert hooks.repair() == []
            assert bool(program()) is not bool(hooks.status().last_error)
            return hooks.status().last_error

        assert look() == ""
        set_offload("port", Offload.GRO, is_on=False)
        assert "eth0: its veth peer needs GRO" in look()
        ip("", ["link set port mtu 9000", "link set eth0 mtu 9000"])
        configure_xdp_peer("port")
        assert look() == ""


def test_single_buffer_xdp_program_is_replaced_in_its_link_and_back(config: Config, loaded: LoadedObject) -> None:
    pin, old = Path(config.pin_directory, XDP_LINKS, f"link_balance_xdp_{UPLINK}"), loaded.program("shorten")
    pin.parent.mkdir()
    with ensure_attached(pin, old, AttachType.XDP, UPLINK, XDP_FLAGS_DRV_MODE) as link, started(config, UPLINK):
        assert link.info().program_id == program() != old.id
        link.update(old)
        assert program() == old.id


def test_xdp_is_detached_if_driver_refuses_replacement_for_its_mtu(
    config: Config, loaded: LoadedObject, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A single-buffer program cannot handle the frames of that MTU."""
    ip("", ["link set port mtu 9000", "link set eth0 mtu 9000"])
    with started(config, UPLINK) as hooks:
        assert program()
        monkeypatch.setattr(LoadedObject, "program", lambda *_: loaded.programs["shorten"])
        hooks.repair()
        assert "eth0: its MTU is too large" in hooks.status().last_error
        assert not program()


def test_old_xdp_program_is_detached_if_new_program_fails_to_load(
    config: Config, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with started(config, UPLINK) as hooks:
        monkeypatch.setattr(datapath, "OBJECTS_DIR", tmp_path)
        hooks.install(config)
        assert "load xdp.o: ENOENT" in hooks.status().last_error
        assert not program()


@pytest.mark.usefixtures("config")
def test_uplink_with_vlans_uses_tc_instead_of_xdp() -> None:
    """The VLAN devices are faked, because not every kernel can create one."""
    drivers = read_drivers()
    assert drivers[UPLINK] == Driver("eth0", "veth", socket.if_nametoindex("port"))
    assert why_xdp_unsafe(UPLINK, drivers | {99: Driver("br0.7", "vlan", BRIDGE)}) == ""
    assert "carries eth0.7" in why_xdp_unsafe(UPLINK, drivers | {99: Driver("eth0.7", "vlan", UPLINK)})
