"""Access to the maps of bpf/lib/egress_nat/maps.h. Mappings are changed only through programs."""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final

from cilia.abi import codec, structs
from cilia.abi.codec import K, MapLayout, V
from cilia.abi.enums import EgressNatLimit
from cilia.abi.kinds import MapKind
from cilia.abi.structs import EgressIpsecKey, EgressMapping, EgressNatGroup, EgressNatLimits, HostAddressKey, NatKey
from cilia.contracts.egress import PortExhaustion
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.programs import Program
from services.agent.base.address import HOST_BITS, ip_text, pack_ip, parse_packed, prefix, unpack_ip
from services.agent.base.datapath.loader.egress_hooks import PORTS_MAP
from services.agent.base.datapath.netlink.xfrm import IpsecSelector
from services.agent.core.conntrack.settings import TimeoutConfig

SERVED: Final = MapLayout("cilia_egress_served", MapKind.HASH, codec.U32, structs.EGRESS_NAT_GROUP, 2048)
EXITS: Final = MapLayout("cilia_egress_exits", MapKind.HASH, structs.HOST_ADDRESS_KEY, codec.U32, 4096)
IPSEC: Final = MapLayout("cilia_egress_ipsec", MapKind.LPM_TRIE, structs.EGRESS_IPSEC_KEY, codec.U32, 1 << 20)
CHECKED: Final = MapLayout("cilia_egress_checked", MapKind.ARRAY, codec.U32, codec.U32, 1)
CLAIMS: Final = MapLayout("cilia_egress_claims", MapKind.HASH, structs.HOST_ADDRESS_KEY, structs.L2_CLAIM, 4096)
LIMITS: Final = MapLayout("cilia_egress_limits", MapKind.ARRAY, codec.U32, structs.EGRESS_NAT_LIMITS, 1)
PORTS: Final = MapLayout(PORTS_MAP, MapKind.HASH, structs.NAT_KEY, structs.EGRESS_MAPPING, 65536)
USAGE: Final = MapLayout("cilia_egress_usage", MapKind.HASH, codec.U32, codec.U32, 65536)
SHORTAGES: Final = MapLayout("cilia_egress_shortages", MapKind.LRU_HASH, structs.NAT_KEY, structs.EGRESS_SHORTAGE, 1024)
RECORD_BYTES: Final = PORTS.key.size + PORTS.value.size
PAGE_RECORDS: Final = 14
"""Mappings in one frame between gateways, which must fit into the smallest MTU."""
SHORTAGE_SECONDS: Final = 60
"""How long port exhaustion is reported after its latest drop."""
MAX_SHORTAGES: Final = 8
_ETHERNET_HEADER: Final = bytes(14)
_WRAP: Final = 1 << 32


class GatewayMaps:
    """The gateway's maps. They stay valid when the programs are loaded again."""

    def __init__(self, objects: LoadedObject) -> None:
        self.served, self.ports, self.claims = objects.map(SERVED), objects.map(PORTS), objects.map(CLAIMS)
        self._exits, self._limits, self._ipsec = objects.map(EXITS), objects.map(LIMITS), objects.map(IPSEC)
        self._usage, self._shortages = objects.map(USAGE), objects.map(SHORTAGES)
        self._checked = objects.map(CHECKED)
        self._sweep, self._adopt, self._ipsec_version = (
            Program(os.dup(objects.program(name).fileno()), name)
            for name in ("egress_sweep", "egress_adopt", "egress_ipsec")
        )

    def close(self) -> None:
        """Close the maps and programs."""
        for each in (self.served, self.ports, self.claims, self._exits, self._limits, self._usage, self._shortages):
            each.close()
        self._ipsec.close()
        self._checked.close()
        for program in (self._sweep, self._adopt, self._ipsec_version):
            program.close()

    def read_ipsec_version(self) -> int:
        """Return the version of the outbound IPsec policies in the thread's network namespace."""
        return self._ipsec_version.test_run(_ETHERNET_HEADER).retval

    def confirm_ipsec(self, version: int) -> None:
        """Record that the groups respect the IPsec policies that were read after ``version``.

        The programs serve no group while the kernel has another version.
        """
        self._checked.update(0, version)

    def now(self) -> int:
        """Return the programs' time in seconds."""
        return self._sweep.test_run(_ETHERNET_HEADER).retval

    def pressure(self) -> float:
        """Return the fraction of the mappings that is in use."""
        used = self._usage.lookup(0) or 0
        return used / self.ports.info.max_entries if used < _WRAP // 2 else 0.0

    def set_timeouts(self, timeouts: TimeoutConfig) -> None:
        """Write the idle timeouts, and the capacity from which the nodes' shares follow."""
        seconds = {name: getattr(timeouts, name) for name in EgressNatLimits._fields if name != "mappings"}
        seconds["tcp_ample_seconds"] = max(timeouts.tcp_ample_seconds, timeouts.tcp_seconds)
        self._limits.update(0, EgressNatLimits(**seconds, mappings=self.ports.info.max_entries))

    def set_groups(
        self, groups: Mapping[int, EgressNatGroup], floating: Collection[int], covered: Iterable[IpsecSelector] = ()
    ) -> None:
        """Replace the groups. Their addresses go first, so that the first reply is translated.

        Args:
            covered: The packets that must not leave. Each source is a single address.
        """
        keys, present = {*map(_ipsec_key, covered)}, {*self._ipsec.keys()}
        self._ipsec.update_many((key, 0) for key in keys - present)
        exits = {
            HostAddressKey(each.address): number if number in floating else 0
            for number, group in groups.items()
            for each in (group.ipv4, group.ipv6)
            if any(each.address)
        }
        _replace_entries(self._exits, exits)
        _replace_entries(self.served, groups)
        self._ipsec.delete_many(present - keys)  # last, because the previous groups needed them

    def sweep(self) -> Iterator[None]:
        """Remove the mappings that have timed out or lost their address, in short steps."""
        for keys, _ in self.ports.batches(EgressNatLimit.BATCH):
            self._sweep.test_run(_ETHERNET_HEADER + keys)
            yield

    def read_page(self, cursor: int, groups: Collection[int]) -> tuple[bytes, int | None]:
        """Return some mappings of ``groups``, with ages for times, and the next cursor if any."""
        keys, values, following = self.ports.read_buckets(cursor, PAGE_RECORDS)
        now = self.now()
        return b"".join(
            key.pack() + mapping._replace(seen=(now - mapping.seen) % _WRAP).pack()
            for key, mapping in zip(NatKey.unpack_each(keys), EgressMapping.unpack_each(values), strict=True)
            if mapping.group in groups
        ), following

    def write_page(self, page: bytes, groups: Collection[int]) -> int:
        """Store a peer's mappings of ``groups``. Return how many did not fit."""
        now, refused = self.now(), 0
        for start in range(0, len(page) - RECORD_BYTES + 1, RECORD_BYTES):
            middle = start + PORTS.key.size
            mapping = EgressMapping.unpack(page[middle : start + RECORD_BYTES])
            if mapping.group in groups:
                seen = (now - mapping.seen) % _WRAP
                own = mapping._replace(seen=seen, copied=seen, acknowledged=0, is_reserved=0)
                refused += bool(self._adopt.test_run(_ETHERNET_HEADER + page[start:middle] + own.pack()).retval)
        return refused

    def read_shortages(self) -> dict[int, tuple[PortExhaustion, ...]]:
        """Return the worst recent cases of port exhaustion by group, and forget the old ones."""
        found: dict[int, tuple[PortExhaustion, ...]] = {}
        entries, now = self._shortages.items(), self.now()
        for key, shortage in sorted(entries, key=lambda each: -each[1].drops):
            if (now - shortage.seen) % _WRAP > SHORTAGE_SECONDS:
                self._shortages.delete(key)
            else:
                report = PortExhaustion(ip_text(unpack_ip(key.local)), _describe_destination(key), shortage.drops)
                found[shortage.group] = (*found.get(shortage.group, ()), report)[:MAX_SHORTAGES]
        return found


def _ipsec_key(selector: IpsecSelector) -> EgressIpsecKey:
    source, destination = parse_packed(str(selector.source.network_address)), prefix(str(selector.destination))
    return EgressIpsecKey(HOST_BITS + destination.length, source, pack_ip(destination.address))


def _describe_destination(key: NatKey) -> str:
    address = ip_text(unpack_ip(key.remote))
    if protocol := {IPPROTO_TCP: "TCP", IPPROTO_UDP: "UDP"}.get(key.protocol):
        return f"{f'[{address}]' if ':' in address else address}:{key.remote_port}/{protocol}"
    return f"{address}/ICMP"


def _replace_entries(table: Map[K, V], wanted: Mapping[K, V]) -> None:
    present = dict(table.items())
    table.update_many((key, value) for key, value in wanted.items() if present.get(key) != value)
    table.delete_many(present.keys() - wanted.keys())
