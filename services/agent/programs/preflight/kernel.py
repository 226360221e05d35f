"""Checks of the kernel: its features and its sysctls."""

import os
from collections.abc import Iterator
from pathlib import Path

from cilia.contracts.host_checks import HostFinding
from cilia.contracts.services import NODE_PORTS
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.features import finds_route_source, reads_kernel_context
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.runtime.net.netns import inside, new_netns
from cilia.runtime.netlink.requests import new_local_veth, new_vxlan
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.netlink.tc import TcBlocks, bind_to_blocks
from services.agent.base.config import Config
from services.agent.base.datapath.loader.datapath import BPF_OBJECT, config_variables, disabled_protections
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.nat_ports import ephemeral_ports
from services.agent.base.datapath.loader.settings import SocketScope
from services.agent.base.datapath.loader.socket_hooks import ROOT_CGROUP, top_cgroup
from services.agent.base.datapath.loader.sysctls import NET
from services.agent.base.datapath.netlink.queries import ifindex


def check_kernel(config: Config) -> Iterator[HostFinding]:
    """Load the data plane without attaching or pinning it, and create each kind of device."""
    release = os.uname().release
    devices = NodeDevices(host=0, net=0, vxlan=int(config.has_tunnel), uplinks=(), mtu_bytes=1500)
    reads_offload = reads_kernel_context()
    values = config_variables(
        config,
        devices,
        has_route_source=finds_route_source(),
        nat_entries=config.maps.least_entries,
        reads_offload=reads_offload,
    )
    try:
        load(Path(config.object_file or BPF_OBJECT), LoadOptions(variables=values)).close()
    except DatapathError as error:
        reason = str(error).partition("\n")[0]
        advice = "use Linux 6.1 or later with BPF enabled; in a container, grant the capabilities BPF and PERFMON"
        yield HostFinding.problem("kernel", f"Linux {release} does not load the BPF programs: {reason}", advice)
    else:
        yield HostFinding.ok("kernel", f"Linux {release} loads the BPF programs")
        yield from _check_optional_features(config)
    yield from _check_modules(config)


def _check_optional_features(config: Config) -> Iterator[HostFinding]:
    for defence in disabled_protections(reads_offload=reads_kernel_context()):
        yield HostFinding.warning("kernel", defence, "use Linux 6.2 or later, built with CONFIG_DEBUG_INFO_BTF")
    if config.masquerade and not finds_route_source():
        yield HostFinding.ok("kernel", "masquerading uses each device's main address, and ignores a route's src")
    for file, setting, is_wanted in (
        ("sockets.o", "balancer.sockets", config.balancer.sockets is not SocketScope.OFF),
        ("xdp.o", "balancer.xdp", config.balancer.xdp),
    ):
        try:
            if is_wanted:
                load(OBJECTS_DIR / file).close()
        except DatapathError as error:
            found = f"the kernel does not load the programs of {setting}: " + str(error).partition("\n")[0]
            yield HostFinding.warning("kernel", found, f"use Linux 6.1 or later, or turn {setting} off")


def _check_modules(config: Config) -> Iterator[HostFinding]:
    netns = new_netns()
    try:
        with inside(f"/proc/self/fd/{netns}"), RtNetlink() as netlink:
            module = "veth"
            try:
                netlink.call(*new_local_veth("one", peer="two", mtu_bytes=1500))
                module = "sch_ingress"
                netlink.call(*bind_to_blocks(ifindex("one"), TcBlocks(config.block, config.block + 1)))
                if config.has_tunnel:
                    module = "vxlan"
                    netlink.call(*new_vxlan("overlay", config.vxlan_port))
                failure = ""
            except OSError as error:
                failure = f"the kernel module {module} is not usable: {error.strerror}"
    finally:
        os.close(netns)
    if failure:
        yield HostFinding.problem("kernel", failure, f"install your kernel's modules, then run: modprobe {module}")


def check_cgroups(config: Config) -> Iterator[HostFinding]:
    """Check that the hooks for the host's own sockets have a cgroup to attach to."""
    if config.balancer.sockets is SocketScope.OFF:
        return
    named = config.balancer.cgroup
    directory = Path(named) if named else top_cgroup()
    loss = "so the host's own processes cannot reach Services"
    if directory is None or not (directory / "cgroup.controllers").exists():
        found = f"balancer.cgroup {named} is not a cgroup v2 directory" if named else "cgroup v2 is not mounted"
        yield HostFinding.warning(
            "cgroups", f"{found}, {loss}", "mount cgroup v2 with: mount -t cgroup2 none DIRECTORY"
        )
    elif not named and directory.stat().st_ino != ROOT_CGROUP:
        advice = "mount the host's cgroup v2 root for the agent, or set balancer.cgroup"
        yield HostFinding.warning("cgroups", f"{directory} is not the host's root cgroup, {loss}", advice)
    else:
        yield HostFinding.ok("cgroups", f"cgroup v2 is at {directory}")


def check_sysctls(config: Config) -> Iterator[HostFinding]:
    """Check forwarding, IPv6 and the range of ephemeral ports."""
    for family in ("ipv4", "ipv6") if config.pool6 else ("ipv4",):
        name, path = f"net.{family}.conf.all.forwarding", NET / family / "conf/all/forwarding"
        if not path.exists():
            advice = "remove ipv6.disable=1 from the kernel's command line, or leave pool6 empty"
            yield HostFinding.problem(
                "sysctls", "an IPv6 address pool (pool6) is set, but the kernel has no IPv6", advice
            )
        elif path.read_text().strip() != "0":
            yield HostFinding.ok("sysctls", f"{name} is on")
        elif os.access(path, os.W_OK):
            yield HostFinding.ok("sysctls", f"{name} is off; the agent turns it on")
        else:
            yield HostFinding.problem("sysctls", f"{name} is off and read-only", f"run on the host: sysctl {name}=1")
    first, last = ephemeral_ports()
    if first <= NODE_PORTS[-1] and last >= NODE_PORTS[0] and not _reserves_node_ports():
        ports = f"{NODE_PORTS[0]}-{NODE_PORTS[-1]}"
        found = (
            f"net.ipv4.ip_local_port_range ({first}-{last}) includes NodePorts, "
            "which can capture the replies to the host's own connections"
        )
        yield HostFinding.warning("sysctls", found, f"add {ports} to net.ipv4.ip_local_reserved_ports")


def _reserves_node_ports() -> bool:
    listed = (NET / "ipv4/ip_local_reserved_ports").read_text().strip().split(",")
    spans = (each.split("-") for each in listed if each)
    return any(int(span[0]) <= NODE_PORTS[0] and int(span[-1]) >= NODE_PORTS[-1] for span in spans)
