"""Configures and loads the BPF programs, replacing those from before an agent restart.

Pinned maps are reused. Programs are reloaded at every start and replaced atomically at each attach
point, so that no packet bypasses them. Calls wait for the kernel's RTNL lock, and for an RCU grace
period when they create a link, so they must run in the worker thread.
"""

import os
import struct
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.enums import DnsSets, DnsWays, TableLimit
from cilia.abi.kinds import MapKind
from cilia.abi.structs import TABLE_LINE
from cilia.contracts.encryption import MAX_EXEMPT_PORTS
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.features import ensure_bpffs, finds_route_source, reads_ipsec_policies, reads_kernel_context
from cilia.kernel.datapath.map_info import open_map_info
from cilia.kernel.datapath.migration import Migration, recover
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadedObject, LoadOptions, load, read_map_names, read_variables
from cilia.runtime.net.netns import own_netns_cookie
from services.agent.base.address import ip_to_int, ipv4_to_int, pack_ip
from services.agent.base.config import Config, DenyResponse, HostRouting, NativeFallback, RoutingMode
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.encryption import DatapathEncryption
from services.agent.base.datapath.loader.format_1 import seed_host_addresses
from services.agent.base.datapath.loader.nat_ports import NatPortsMap, ephemeral_ports, masquerade_ports
from services.agent.base.datapath.loader.settings import Dispatch, DnsDenial, MapSizes, SocketScope

BPF_OBJECT: Final = OBJECTS_DIR / "cilia.o"
HOST_OBJECT: Final = "host.o"
EGRESS_OBJECT: Final = "egress.o"
DENIAL_RCODES: Final = {DnsDenial.NXDOMAIN: 3, DnsDenial.REFUSED: 5}
PODS_SHARING_NAT: Final = 8
"""Minimum number of pods needed to fill the NAT map. It caps each pod's quota."""
EGRESS_PATH_ENTRIES: Final = 40_960
"""Size of cilia_egress_paths: twice what the most groups need, because old entries go last."""
EVENT_BURST_SECONDS: Final = 4
"""Burst size of flow events, in seconds of the rate limit."""
CONNTRACK_MAPS: Final = (maps.CT4, maps.CT6)
ENTRY_OVERHEAD_BYTES: Final = 72
"""``struct htab_elem`` and a bucket (kernel/bpf/hashtab.c)."""
INDEX_BYTES: Final = TABLE_LINE.size // TableLimit.SLOTS_PER_SET
"""Bytes of a table's index per slot."""
HEALTH_ENTRIES: Final = 2
"""Entries of cilia_endpoints for the health endpoint, in addition to those of the setting."""
UNUSED_IPV6_ENTRIES: Final = 8192
"""Size of cilia_ct6 on a node whose pods have no IPv6 addresses."""
SIZE_MULTIPLE: Final = 1024
"""Sizes are rounded down to a multiple of this, so that small changes in memory resize no map."""


def install_datapath(config: Config, devices: NodeDevices, attach: Callable[[LoadedObject], None]) -> LoadedObject:
    """Load the programs with the pinned maps, and attach them.

    A pinned map with another layout or size is recreated, and its entries, including flows, are
    copied while traffic continues. The data plane is unchanged until the new programs are attached.

    Raises:
        CannotMigrate, MapFull: The entries cannot be converted, or do not fit into the new map.
        LoadFailed: The kernel refused a program.
    """
    ensure_bpffs()
    pins = Path(config.pin_directory)
    recover(pins)
    if not config.egress_gateway:
        unpin_egress_rules(pins)
    objects = load_datapath(config, devices)
    migration = Migration(objects, pins)
    try:
        seed_host_addresses(objects, pins)
        migration.copy()
        with closing(NatPortsMap(objects)) as ports:
            ports.set_range(*masquerade_ports(*ephemeral_ports()))
        migration.commit()
        attach(objects)
        others = [HOST_OBJECT] * config.host_firewall + [EGRESS_OBJECT] * config.egress_gateway
        migration.finish({name for each in others for name in read_map_names(OBJECTS_DIR / each)})
    except BaseException:
        objects.close()
        raise
    finally:
        migration.close()
    return objects


def unpin_egress_rules(pins: Path) -> None:
    """Discard the rules of an agent that had the egress gateway on, because they go stale."""
    paths = pins / maps.EGRESS_PATHS.name
    if paths.exists() and open_map_info(paths).max_entries > maps.EGRESS_PATHS.max_entries:
        (pins / maps.EGRESS_RULES.name).unlink(missing_ok=True)
        paths.unlink()


def load_datapath(config: Config, devices: NodeDevices) -> LoadedObject:
    """Load the programs over the pinned maps.

    Raises:
        LoadFailed: The kernel refused a program.
    """
    return load(Path(config.object_file) if config.object_file else BPF_OBJECT, _load_options(config, devices))


def load_auxiliary(config: Config, devices: NodeDevices, name: str) -> LoadedObject:
    """Load another object over the maps that the data plane has pinned, and with its variables.

    Raises:
        LoadFailed, MapMismatch: The kernel refused a program, or a pinned map has another layout.
    """
    return load(OBJECTS_DIR / name, auxiliary_options(config, devices, name))


def auxiliary_options(config: Config, devices: NodeDevices, name: str) -> LoadOptions:
    """Return those of the data plane's variables and map sizes that another object has too."""
    file, common = OBJECTS_DIR / name, _load_options(config, devices)
    values = {**common.variables, "node_netns": own_netns_cookie()}
    return LoadOptions(
        variables={each: values[each] for each in values.keys() & read_variables(file)},
        max_entries={each: common.max_entries[each] for each in common.max_entries.keys() & read_map_names(file)},
        pin_directory=common.pin_directory,
    )


def _load_options(config: Config, devices: NodeDevices) -> LoadOptions:
    pins = Path(config.pin_directory)
    pins.mkdir(parents=True, exist_ok=True)
    has_ipv6 = may_have_ipv6(config.pool6, pins)
    sizes = max_entries(config.maps, memory_bytes(), has_ipv6=has_ipv6) | dns_entries(config)
    if config.egress_gateway:
        sizes[maps.EGRESS_PATHS.name] = EGRESS_PATH_ENTRIES
    return LoadOptions(
        variables=config_variables(
            config,
            devices,
            has_route_source=finds_route_source(),
            nat_entries=sizes[maps.NAT.name],
            reads_offload=reads_kernel_context(),
            reads_ipsec=reads_ipsec_policies(),
        ),
        max_entries=sizes,
        pin_directory=pins,
        migrate=True,
    )


def config_variables(
    config: Config,
    devices: NodeDevices,
    *,
    has_route_source: bool,
    nat_entries: int,
    reads_offload: bool,
    reads_ipsec: bool = False,
) -> dict[str, int | bool | bytes]:
    """Return the values of the programs' read-only variables (bpf/lib/base/config.h).

    Args:
        has_route_source: The kernel's route lookups can return a source address.
        nat_entries: Size of cilia_nat, which holds two entries per mapping.
        reads_offload: The programs can check a packet's offload metadata against its headers.
        reads_ipsec: The programs can read the kernel's counters of IPsec policies.
    """
    subnet = devices.subnets.get(4) if config.native_fallback is NativeFallback.TUNNEL else None
    name_sets, address_sets = dns_sets(config)
    return {
        "node_ipv4": ipv4_to_int(config.ipv4),
        "node_ipv6": pack_ip(ip_to_int(config.ipv6) if config.ipv6 else 0),
        "overlay_ifindex": devices.vxlan,
        "overlay_mtu": devices.mtu_bytes if devices.vxlan else 0,
        "tunnel_port": config.vxlan_port,
        "is_native": config.routing is RoutingMode.NATIVE,
        "crosses_routers": config.native_fallback is NativeFallback.ROUTES,
        "link_mask": ipv4_to_int(str(subnet.netmask)) if subnet else 0,
        "relays_by_tunnel": config.balancer.dispatch is Dispatch.TUNNEL,
        "error_copy_rate": config.balancer.error_copies,
        "routes_in_bpf": config.host_routing is not HostRouting.STACK and not devices.has_ipsec,
        "routes_world_in_bpf": config.masquerade or config.host_routing is HostRouting.BPF,
        "yields_to_host": config.host_routing is HostRouting.AUTO,
        "reads_ipsec": reads_ipsec,
        "finds_route_source": has_route_source,
        "has_l3_devices": has_l3_devices(devices),
        "masquerades": config.masquerade,
        "nat_quota": min(config.nat_quota or nat_entries, max(nat_entries // 2 // PODS_SHARING_NAT, 1)),
        "external_flows": config.maps.external,
        "ticks_per_second": TICKS_PER_SECOND,
        "reads_offload": reads_offload,
        "trace_ticks": int(config.trace_seconds * TICKS_PER_SECOND),
        "event_rate": config.event_limit,
        "event_burst": EVENT_BURST_SECONDS * config.event_limit,
        "node_event_rate": config.node_event_limit,
        "node_event_burst": EVENT_BURST_SECONDS * config.node_event_limit,
        "marks_direct_flows": config.balancer.sockets is not SocketScope.PODS,
        "observes_dns": config.dns.visibility,
        "dns_denial_rcode": DENIAL_RCODES[config.dns.denial],
        "dns_grace_seconds": config.dns.grace_seconds,
        "dns_name_sets": name_sets,
        "dns_address_sets": address_sets,
        **_policy_variables(config),
        **_encryption_variables(devices.encryption),
    }


def _policy_variables(config: Config) -> dict[str, int]:
    rate = config.policy_deny_response_limit if config.policy_deny_response is DenyResponse.ICMP else 0
    return {
        "deny_response_rate": rate,
        "has_host_firewall": config.host_firewall,
        "has_egress_gateway": config.egress_gateway,
        "has_cilium_nodes": config.kubernetes.beside_cilium,
        "filters_frontends": config.host_firewall and config.host_firewall_frontends,
    }


def _encryption_variables(encryption: DatapathEncryption) -> dict[str, int | bool | bytes]:
    if not encryption.port:
        return {}
    ports = encryption.exempt_ports
    return {
        "wireguard_port": encryption.port,
        "encrypts": encryption.encrypts,
        "is_strict": encryption.is_strict,
        "exempt_ports": struct.pack(f"!{len(ports)}H", *ports).ljust(2 * MAX_EXEMPT_PORTS, b"\0"),
    }


def has_l3_devices(devices: NodeDevices) -> bool:
    """Return true if the programs are attached to a device without Ethernet headers."""
    return any(devices.entries[index].is_l3 for index in devices.hooked if index in devices.entries)


def needs_reload(before: NodeDevices, after: NodeDevices) -> bool:
    """Return true if a change of the devices changes the programs' variables."""
    old, new = ((each.vxlan, each.mtu_bytes, each.has_ipsec, has_l3_devices(each)) for each in (before, after))
    return old != new or before.encryption != after.encryption or before.subnets.get(4) != after.subnets.get(4)


def disabled_protections(*, reads_offload: bool) -> tuple[str, ...]:
    """Describe each protection that is off because this kernel does not support it."""
    if reads_offload:
        return ()
    return ("offload metadata of pod packets is not checked against their headers (needs Linux 6.2 with BTF)",)


# Computes the sizes of the BPF maps from the settings and the node's memory.
#
# Only preallocated maps are sized by the node's memory, because other maps use memory just for the
# entries that they hold. The method follows Cilium, which divides 0.25 % of the memory among its
# tables and gives each at least 131,072 entries (Documentation/network/ebpf/maps.rst in Cilium).


def memory_bytes() -> int:
    """Return the memory of this machine."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def entry_bytes(layout: MapLayout[Any, Any]) -> int:
    """Return the approximate kernel memory of one entry of a map, in bytes."""
    overhead = INDEX_BYTES if layout.kind is MapKind.TABLE else ENTRY_OVERHEAD_BYTES
    return overhead + sum((size + 7) & ~7 for size in (layout.key.size, layout.value.size))


def entries_from_memory(total_bytes: int, sizes: MapSizes, layouts: Iterable[MapLayout[Any, Any]]) -> int:
    """Return the entries per map if ``layouts`` together use ``memory_share`` of the memory."""
    budget = int(total_bytes * sizes.memory_share)
    entries = budget // sum(map(entry_bytes, layouts)) // SIZE_MULTIPLE * SIZE_MULTIPLE
    return min(max(entries, sizes.least_entries), sizes.most_entries)


def may_have_ipv6(pool6: str, pins: Path) -> bool:
    """Return True if pods may have IPv6 addresses, also from the pool of a previous agent."""
    pin = pins / maps.CT6.name
    return bool(pool6) or (pin.exists() and open_map_info(pin).max_entries > UNUSED_IPV6_ENTRIES)


def max_entries(sizes: MapSizes, total_bytes: int, *, has_ipv6: bool = True) -> dict[str, int]:
    """Return the map sizes that override the defaults compiled into the BPF object."""
    shared = entries_from_memory(total_bytes, sizes, (*CONNTRACK_MAPS, maps.NAT))
    more_prefixes = max(sizes.ipcache - maps.IPCACHE.max_entries, 0)  # the host's snapshot may have them all
    wanted = {
        maps.CT4.name: sizes.conntrack or shared,
        maps.CT6.name: sizes.conntrack or (shared if has_ipv6 else min(shared, UNUSED_IPV6_ENTRIES)),
        maps.NAT.name: sizes.nat or shared,
        maps.NAT_TURNS.name: max((sizes.nat or shared) // 2, 1),
        maps.EXTERNAL.name: sizes.external,
        maps.EXTERNAL_KEYS.name: 2 * sizes.external,
        maps.NON_MASQUERADE.name: sizes.non_masquerade,
        maps.ENDPOINTS.name: sizes.endpoints and sizes.endpoints + HEALTH_ENTRIES,
        maps.IPCACHE.name: sizes.ipcache,
        maps.HOST_GUARDS.name: more_prefixes and maps.HOST_GUARDS.max_entries + more_prefixes,
        maps.POLICY.name: sizes.policy,
        maps.EGRESS_RULES.name: sizes.egress_rules,
    }
    return {name: size for name, size in wanted.items() if size}


def dns_sets(config: Config) -> tuple[int, int]:
    """Return the numbers of name sets and address sets in a pod's DNS cache."""
    return -(-config.dns.pod_names // DnsWays.NAME), -(-config.dns.pod_addresses // DnsWays.ADDRESS)


def dns_entries(config: Config) -> dict[str, int]:
    """Return the sizes of the maps behind the pods' DNS caches."""
    names, addresses = dns_sets(config)
    return {
        maps.DNS_NAMES.name: config.dns.pods * (names + DnsSets.OBSERVED_NAMES),
        maps.DNS_USES.name: config.dns.pods * (names + DnsSets.OBSERVED_NAMES),
        maps.DNS_ADDRESSES.name: config.dns.pods * (addresses + DnsSets.OBSERVED_ADDRESSES),
        maps.DNS_QUERIES.name: config.dns.pods * DnsSets.QUERIES,
    }
