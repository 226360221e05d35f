"""Keys, values and events of the data plane.

Generated from BTF by tools/abi.py (make abi); don't edit.

Integers are in host order, also where C keeps them in network order; ``unpack`` takes exactly
one struct, ``unpack_each`` any number of them in a row.
"""

from collections.abc import Iterator
from socket import htonl, htons, ntohl, ntohs
from struct import Struct
from typing import Any, Final, NamedTuple, Self

from cilia.abi.codec import Buffer, Codec, exact, fit

AFFINITY_FORMAT = Struct("=16sIH2x")


class Affinity(NamedTuple):
    """``struct affinity``, 24 bytes."""

    address: bytes  # struct address
    used: int  # __u32
    port: int  # __be16

    def pack(self) -> bytes:
        return AFFINITY_FORMAT.pack(exact(self.address, 16), self.used, htons(self.port))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2])])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(AFFINITY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, AFFINITY_FORMAT.iter_unpack(data))


AFFINITY: Final = Codec("struct affinity", 24, Affinity.pack, Affinity.unpack)


AFFINITY_KEY_FORMAT = Struct("=I16sHB1x")


class AffinityKey(NamedTuple):
    """``struct affinity_key``, 24 bytes."""

    service: int  # __u32
    client: bytes  # struct address
    port: int  # __be16
    protocol: int  # __u8

    def pack(self) -> bytes:
        return AFFINITY_KEY_FORMAT.pack(self.service, exact(self.client, 16), htons(self.port), self.protocol)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2]), v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(AFFINITY_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, AFFINITY_KEY_FORMAT.iter_unpack(data))


AFFINITY_KEY: Final = Codec("struct affinity_key", 24, AffinityKey.pack, AffinityKey.unpack)


AUTOMATON_KEY_FORMAT = Struct("=QI4x")


class AutomatonKey(NamedTuple):
    """``struct automaton_key``, 16 bytes."""

    automaton: int  # __u64
    part: int  # __u32

    def pack(self) -> bytes:
        return AUTOMATON_KEY_FORMAT.pack(self.automaton, self.part)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(AUTOMATON_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, AUTOMATON_KEY_FORMAT.iter_unpack(data))


AUTOMATON_KEY: Final = Codec("struct automaton_key", 16, AutomatonKey.pack, AutomatonKey.unpack)


BACKEND_FORMAT = Struct("=I16sHB1x")


class Backend(NamedTuple):
    """``struct backend``, 24 bytes."""

    service: int  # __u32
    address: bytes  # struct address
    port: int  # __be16
    protocol: int  # __u8

    def pack(self) -> bytes:
        return BACKEND_FORMAT.pack(self.service, exact(self.address, 16), htons(self.port), self.protocol)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2]), v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(BACKEND_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, BACKEND_FORMAT.iter_unpack(data))


BACKEND: Final = Codec("struct backend", 24, Backend.pack, Backend.unpack)


CT4_KEY_FORMAT = Struct("=IIHHB3x")


class Ct4Key(NamedTuple):
    """``struct ct4_key``, 16 bytes."""

    address: tuple[int, int]  # __be32[2]
    port: tuple[int, int]  # __be16[2]
    protocol: int  # __u8

    def pack(self) -> bytes:
        return CT4_KEY_FORMAT.pack(
            htonl(self.address[0]), htonl(self.address[1]), htons(self.port[0]), htons(self.port[1]), self.protocol
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [(ntohl(v[0]), ntohl(v[1])), (ntohs(v[2]), ntohs(v[3])), v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT4_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT4_KEY_FORMAT.iter_unpack(data))


CT4_KEY: Final = Codec("struct ct4_key", 16, Ct4Key.pack, Ct4Key.unpack)


CT_SIDE_FORMAT = Struct("=QQIIII6sBBII")


class CtSide(NamedTuple):
    """``struct ct_side``, 48 bytes."""

    packets: int  # __u64
    bytes_: int  # __u64
    source_ifindex: int  # __u32
    ifindex: int  # __u32
    tunnel: int  # __be32
    traced: int  # __u32
    mac: bytes  # __u8[6]
    tcp_flags: int  # __u8
    is_queued: int  # __u8 : 1
    kind: int  # __u8 : 7
    acknowledged: int  # __u32
    fin: int  # __u32

    def pack(self) -> bytes:
        return CT_SIDE_FORMAT.pack(
            self.packets,
            self.bytes_,
            self.source_ifindex,
            self.ifindex,
            htonl(self.tunnel),
            self.traced,
            exact(self.mac, 6),
            self.tcp_flags,
            fit(self.is_queued, 1) | fit(self.kind, 7) << 1,
            self.acknowledged,
            self.fin,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls, [v[0], v[1], v[2], v[3], ntohl(v[4]), v[5], v[6], v[7], v[8] & 0x1, v[8] >> 1 & 0x7F, v[9], v[10]]
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT_SIDE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT_SIDE_FORMAT.iter_unpack(data))


CT_SIDE: Final = Codec("struct ct_side", 48, CtSide.pack, CtSide.unpack)


CT_TWIN_FORMAT = Struct("=16sHH")


class CtTwin(NamedTuple):
    """``struct ct_twin``, 20 bytes."""

    address: bytes  # struct address
    port: int  # __be16
    client_port: int  # __be16

    def pack(self) -> bytes:
        return CT_TWIN_FORMAT.pack(exact(self.address, 16), htons(self.port), htons(self.client_port))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohs(v[1]), ntohs(v[2])])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT_TWIN_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT_TWIN_FORMAT.iter_unpack(data))


CT_TWIN: Final = Codec("struct ct_twin", 20, CtTwin.pack, CtTwin.unpack)


CT_ENTRY_FORMAT = Struct("=IIHHIIIIIIHBBBBBBIHHIQQIIII6sBBIIQQIIII6sBBII16sHHI")


class CtEntry(NamedTuple):
    """``struct ct_entry``, 176 bytes."""

    generation: int  # __u32
    stamp: int  # __u32
    policy_slot: tuple[int, int]  # __u16[2]
    bucket: tuple[int, int]  # __u32[2]
    identity: tuple[int, int]  # __u32[2]
    last_seen: int  # __u32
    cookie: int  # __u32
    endpoint: int  # __u16
    initiator: int  # __u8
    state: int  # __u8
    reason: int  # __u8
    direction: int  # __u8
    is_outgoing: int  # __u8
    role: int  # __u8
    born: int  # __u32
    owner: tuple[int, int]  # __u16[2]
    started: int  # __u32
    side: tuple[CtSide, CtSide]  # struct ct_side[2]
    twin: CtTwin  # struct ct_twin
    service: int  # __u32

    def pack(self) -> bytes:
        return CT_ENTRY_FORMAT.pack(
            self.generation,
            self.stamp,
            self.policy_slot[0],
            self.policy_slot[1],
            self.bucket[0],
            self.bucket[1],
            self.identity[0],
            self.identity[1],
            self.last_seen,
            self.cookie,
            self.endpoint,
            self.initiator,
            self.state,
            self.reason,
            self.direction,
            self.is_outgoing,
            self.role,
            self.born,
            self.owner[0],
            self.owner[1],
            self.started,
            self.side[0].packets,
            self.side[0].bytes_,
            self.side[0].source_ifindex,
            self.side[0].ifindex,
            htonl(self.side[0].tunnel),
            self.side[0].traced,
            exact(self.side[0].mac, 6),
            self.side[0].tcp_flags,
            fit(self.side[0].is_queued, 1) | fit(self.side[0].kind, 7) << 1,
            self.side[0].acknowledged,
            self.side[0].fin,
            self.side[1].packets,
            self.side[1].bytes_,
            self.side[1].source_ifindex,
            self.side[1].ifindex,
            htonl(self.side[1].tunnel),
            self.side[1].traced,
            exact(self.side[1].mac, 6),
            self.side[1].tcp_flags,
            fit(self.side[1].is_queued, 1) | fit(self.side[1].kind, 7) << 1,
            self.side[1].acknowledged,
            self.side[1].fin,
            exact(self.twin.address, 16),
            htons(self.twin.port),
            htons(self.twin.client_port),
            self.service,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                v[0],
                v[1],
                (v[2], v[3]),
                (v[4], v[5]),
                (v[6], v[7]),
                v[8],
                v[9],
                v[10],
                v[11],
                v[12],
                v[13],
                v[14],
                v[15],
                v[16],
                v[17],
                (v[18], v[19]),
                v[20],
                (
                    tuple.__new__(
                        CtSide,
                        [
                            v[21],
                            v[22],
                            v[23],
                            v[24],
                            ntohl(v[25]),
                            v[26],
                            v[27],
                            v[28],
                            v[29] & 0x1,
                            v[29] >> 1 & 0x7F,
                            v[30],
                            v[31],
                        ],
                    ),
                    tuple.__new__(
                        CtSide,
                        [
                            v[32],
                            v[33],
                            v[34],
                            v[35],
                            ntohl(v[36]),
                            v[37],
                            v[38],
                            v[39],
                            v[40] & 0x1,
                            v[40] >> 1 & 0x7F,
                            v[41],
                            v[42],
                        ],
                    ),
                ),
                tuple.__new__(CtTwin, [v[43], ntohs(v[44]), ntohs(v[45])]),
                v[46],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT_ENTRY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT_ENTRY_FORMAT.iter_unpack(data))


CT_ENTRY: Final = Codec("struct ct_entry", 176, CtEntry.pack, CtEntry.unpack)


CT4_SLOT_FORMAT = Struct("=IIHHB3xIIHHIIIIIIHBBBBBBIHHIQQIIII6sBBIIQQIIII6sBBII16sHHI")


class Ct4Slot(NamedTuple):
    """``struct ct4_slot``, 192 bytes."""

    key: Ct4Key  # struct ct4_key
    entry: CtEntry  # struct ct_entry

    def pack(self) -> bytes:
        return CT4_SLOT_FORMAT.pack(
            htonl(self.key.address[0]),
            htonl(self.key.address[1]),
            htons(self.key.port[0]),
            htons(self.key.port[1]),
            self.key.protocol,
            self.entry.generation,
            self.entry.stamp,
            self.entry.policy_slot[0],
            self.entry.policy_slot[1],
            self.entry.bucket[0],
            self.entry.bucket[1],
            self.entry.identity[0],
            self.entry.identity[1],
            self.entry.last_seen,
            self.entry.cookie,
            self.entry.endpoint,
            self.entry.initiator,
            self.entry.state,
            self.entry.reason,
            self.entry.direction,
            self.entry.is_outgoing,
            self.entry.role,
            self.entry.born,
            self.entry.owner[0],
            self.entry.owner[1],
            self.entry.started,
            self.entry.side[0].packets,
            self.entry.side[0].bytes_,
            self.entry.side[0].source_ifindex,
            self.entry.side[0].ifindex,
            htonl(self.entry.side[0].tunnel),
            self.entry.side[0].traced,
            exact(self.entry.side[0].mac, 6),
            self.entry.side[0].tcp_flags,
            fit(self.entry.side[0].is_queued, 1) | fit(self.entry.side[0].kind, 7) << 1,
            self.entry.side[0].acknowledged,
            self.entry.side[0].fin,
            self.entry.side[1].packets,
            self.entry.side[1].bytes_,
            self.entry.side[1].source_ifindex,
            self.entry.side[1].ifindex,
            htonl(self.entry.side[1].tunnel),
            self.entry.side[1].traced,
            exact(self.entry.side[1].mac, 6),
            self.entry.side[1].tcp_flags,
            fit(self.entry.side[1].is_queued, 1) | fit(self.entry.side[1].kind, 7) << 1,
            self.entry.side[1].acknowledged,
            self.entry.side[1].fin,
            exact(self.entry.twin.address, 16),
            htons(self.entry.twin.port),
            htons(self.entry.twin.client_port),
            self.entry.service,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                tuple.__new__(Ct4Key, [(ntohl(v[0]), ntohl(v[1])), (ntohs(v[2]), ntohs(v[3])), v[4]]),
                tuple.__new__(
                    CtEntry,
                    [
                        v[5],
                        v[6],
                        (v[7], v[8]),
                        (v[9], v[10]),
                        (v[11], v[12]),
                        v[13],
                        v[14],
                        v[15],
                        v[16],
                        v[17],
                        v[18],
                        v[19],
                        v[20],
                        v[21],
                        v[22],
                        (v[23], v[24]),
                        v[25],
                        (
                            tuple.__new__(
                                CtSide,
                                [
                                    v[26],
                                    v[27],
                                    v[28],
                                    v[29],
                                    ntohl(v[30]),
                                    v[31],
                                    v[32],
                                    v[33],
                                    v[34] & 0x1,
                                    v[34] >> 1 & 0x7F,
                                    v[35],
                                    v[36],
                                ],
                            ),
                            tuple.__new__(
                                CtSide,
                                [
                                    v[37],
                                    v[38],
                                    v[39],
                                    v[40],
                                    ntohl(v[41]),
                                    v[42],
                                    v[43],
                                    v[44],
                                    v[45] & 0x1,
                                    v[45] >> 1 & 0x7F,
                                    v[46],
                                    v[47],
                                ],
                            ),
                        ),
                        tuple.__new__(CtTwin, [v[48], ntohs(v[49]), ntohs(v[50])]),
                        v[51],
                    ],
                ),
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT4_SLOT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT4_SLOT_FORMAT.iter_unpack(data))


CT4_SLOT: Final = Codec("struct ct4_slot", 192, Ct4Slot.pack, Ct4Slot.unpack)


CT6_KEY_FORMAT = Struct("=16s16sHHB3x")


class Ct6Key(NamedTuple):
    """``struct ct6_key``, 40 bytes."""

    address: tuple[bytes, bytes]  # struct address[2]
    port: tuple[int, int]  # __be16[2]
    protocol: int  # __u8

    def pack(self) -> bytes:
        return CT6_KEY_FORMAT.pack(
            exact(self.address[0], 16),
            exact(self.address[1], 16),
            htons(self.port[0]),
            htons(self.port[1]),
            self.protocol,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [(v[0], v[1]), (ntohs(v[2]), ntohs(v[3])), v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT6_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT6_KEY_FORMAT.iter_unpack(data))


CT6_KEY: Final = Codec("struct ct6_key", 40, Ct6Key.pack, Ct6Key.unpack)


CT6_SLOT_FORMAT = Struct("=16s16sHHB3xIIHHIIIIIIHBBBBBBIHHIQQIIII6sBBIIQQIIII6sBBII16sHHI")


class Ct6Slot(NamedTuple):
    """``struct ct6_slot``, 216 bytes."""

    key: Ct6Key  # struct ct6_key
    entry: CtEntry  # struct ct_entry

    def pack(self) -> bytes:
        return CT6_SLOT_FORMAT.pack(
            exact(self.key.address[0], 16),
            exact(self.key.address[1], 16),
            htons(self.key.port[0]),
            htons(self.key.port[1]),
            self.key.protocol,
            self.entry.generation,
            self.entry.stamp,
            self.entry.policy_slot[0],
            self.entry.policy_slot[1],
            self.entry.bucket[0],
            self.entry.bucket[1],
            self.entry.identity[0],
            self.entry.identity[1],
            self.entry.last_seen,
            self.entry.cookie,
            self.entry.endpoint,
            self.entry.initiator,
            self.entry.state,
            self.entry.reason,
            self.entry.direction,
            self.entry.is_outgoing,
            self.entry.role,
            self.entry.born,
            self.entry.owner[0],
            self.entry.owner[1],
            self.entry.started,
            self.entry.side[0].packets,
            self.entry.side[0].bytes_,
            self.entry.side[0].source_ifindex,
            self.entry.side[0].ifindex,
            htonl(self.entry.side[0].tunnel),
            self.entry.side[0].traced,
            exact(self.entry.side[0].mac, 6),
            self.entry.side[0].tcp_flags,
            fit(self.entry.side[0].is_queued, 1) | fit(self.entry.side[0].kind, 7) << 1,
            self.entry.side[0].acknowledged,
            self.entry.side[0].fin,
            self.entry.side[1].packets,
            self.entry.side[1].bytes_,
            self.entry.side[1].source_ifindex,
            self.entry.side[1].ifindex,
            htonl(self.entry.side[1].tunnel),
            self.entry.side[1].traced,
            exact(self.entry.side[1].mac, 6),
            self.entry.side[1].tcp_flags,
            fit(self.entry.side[1].is_queued, 1) | fit(self.entry.side[1].kind, 7) << 1,
            self.entry.side[1].acknowledged,
            self.entry.side[1].fin,
            exact(self.entry.twin.address, 16),
            htons(self.entry.twin.port),
            htons(self.entry.twin.client_port),
            self.entry.service,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                tuple.__new__(Ct6Key, [(v[0], v[1]), (ntohs(v[2]), ntohs(v[3])), v[4]]),
                tuple.__new__(
                    CtEntry,
                    [
                        v[5],
                        v[6],
                        (v[7], v[8]),
                        (v[9], v[10]),
                        (v[11], v[12]),
                        v[13],
                        v[14],
                        v[15],
                        v[16],
                        v[17],
                        v[18],
                        v[19],
                        v[20],
                        v[21],
                        v[22],
                        (v[23], v[24]),
                        v[25],
                        (
                            tuple.__new__(
                                CtSide,
                                [
                                    v[26],
                                    v[27],
                                    v[28],
                                    v[29],
                                    ntohl(v[30]),
                                    v[31],
                                    v[32],
                                    v[33],
                                    v[34] & 0x1,
                                    v[34] >> 1 & 0x7F,
                                    v[35],
                                    v[36],
                                ],
                            ),
                            tuple.__new__(
                                CtSide,
                                [
                                    v[37],
                                    v[38],
                                    v[39],
                                    v[40],
                                    ntohl(v[41]),
                                    v[42],
                                    v[43],
                                    v[44],
                                    v[45] & 0x1,
                                    v[45] >> 1 & 0x7F,
                                    v[46],
                                    v[47],
                                ],
                            ),
                        ),
                        tuple.__new__(CtTwin, [v[48], ntohs(v[49]), ntohs(v[50])]),
                        v[51],
                    ],
                ),
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(CT6_SLOT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, CT6_SLOT_FORMAT.iter_unpack(data))


CT6_SLOT: Final = Codec("struct ct6_slot", 216, Ct6Slot.pack, Ct6Slot.unpack)


DEVICE_FORMAT = Struct("=16s16sBB2x")


class Device(NamedTuple):
    """``struct device``, 36 bytes."""

    ipv4: bytes  # struct address
    ipv6: bytes  # struct address
    role: int  # __u8
    is_l3: int  # __u8

    def pack(self) -> bytes:
        return DEVICE_FORMAT.pack(exact(self.ipv4, 16), exact(self.ipv6, 16), self.role, self.is_l3)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DEVICE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DEVICE_FORMAT.iter_unpack(data))


DEVICE: Final = Codec("struct device", 36, Device.pack, Device.unpack)


DNS_ADDRESS_FORMAT = Struct("=QQ16sII")


class DnsAddress(NamedTuple):
    """``struct dns_address``, 40 bytes."""

    learnt_ns: int  # __u64
    name: int  # __u64
    address: bytes  # struct address
    expires: int  # __u32
    ttl: int  # __u32 : 31
    is_rotating: int  # __u32 : 1

    def pack(self) -> bytes:
        return DNS_ADDRESS_FORMAT.pack(
            self.learnt_ns,
            self.name,
            exact(self.address, 16),
            self.expires,
            fit(self.ttl, 31) | fit(self.is_rotating, 1) << 31,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4] & 0x7FFFFFFF, v[4] >> 31 & 0x1])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_ADDRESS_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_ADDRESS_FORMAT.iter_unpack(data))


DNS_ADDRESS: Final = Codec("struct dns_address", 40, DnsAddress.pack, DnsAddress.unpack)


DNS_CACHE_FORMAT = Struct("=HH")


class DnsCache(NamedTuple):
    """``struct dns_cache``, 4 bytes."""

    name_sets: int  # __u16
    address_sets: int  # __u16

    def pack(self) -> bytes:
        return DNS_CACHE_FORMAT.pack(self.name_sets, self.address_sets)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_CACHE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_CACHE_FORMAT.iter_unpack(data))


DNS_CACHE: Final = Codec("struct dns_cache", 4, DnsCache.pack, DnsCache.unpack)


EVENT_FORMAT = Struct("=QBBBBBBBBIIIIHHHHI16s16sBBH16sI2sBB")


class Event(NamedTuple):
    """``struct event``, 104 bytes."""

    time_ns: int  # __u64
    kind: int  # __u8
    reason: int  # __u8
    direction: int  # __u8
    audited: int  # __u8
    family: int  # __u8
    protocol: int  # __u8
    tcp_flags: int  # __u8
    hook: int  # __u8
    length: int  # __u32
    ifindex: int  # __u32
    identity: tuple[int, int]  # __u32[2]
    endpoint: tuple[int, int]  # __u16[2]
    port: tuple[int, int]  # __be16[2]
    cookie: int  # __u32
    source: bytes  # struct address
    destination: bytes  # struct address
    is_reply: int  # __u8
    icmp_error: int  # __u8
    frontend_port: int  # __be16
    frontend: bytes  # struct address
    egress_cookie: int  # __u32
    match: bytes  # __u8[2]
    next_hop: int  # __u8
    icmp_code: int  # __u8

    def pack(self) -> bytes:
        return EVENT_FORMAT.pack(
            self.time_ns,
            self.kind,
            self.reason,
            self.direction,
            self.audited,
            self.family,
            self.protocol,
            self.tcp_flags,
            self.hook,
            self.length,
            self.ifindex,
            self.identity[0],
            self.identity[1],
            self.endpoint[0],
            self.endpoint[1],
            htons(self.port[0]),
            htons(self.port[1]),
            self.cookie,
            exact(self.source, 16),
            exact(self.destination, 16),
            self.is_reply,
            self.icmp_error,
            htons(self.frontend_port),
            exact(self.frontend, 16),
            self.egress_cookie,
            exact(self.match, 2),
            self.next_hop,
            self.icmp_code,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                v[0],
                v[1],
                v[2],
                v[3],
                v[4],
                v[5],
                v[6],
                v[7],
                v[8],
                v[9],
                v[10],
                (v[11], v[12]),
                (v[13], v[14]),
                (ntohs(v[15]), ntohs(v[16])),
                v[17],
                v[18],
                v[19],
                v[20],
                v[21],
                ntohs(v[22]),
                v[23],
                v[24],
                v[25],
                v[26],
                v[27],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EVENT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EVENT_FORMAT.iter_unpack(data))


EVENT: Final = Codec("struct event", 104, Event.pack, Event.unpack)


DNS_EVENT_FORMAT = Struct("=QBBBBBBBBIIIIHHHHI16s16sBBH16sI2sBBIHBB528s")


class DnsEvent(NamedTuple):
    """``struct dns_event``, 640 bytes."""

    event: Event  # struct event
    latency_us: int  # __u32
    bytes_: int  # __u16
    outcome: int  # __u8
    has_rule: int  # __u8
    message: bytes  # __u8[528]

    def pack(self) -> bytes:
        return DNS_EVENT_FORMAT.pack(
            self.event.time_ns,
            self.event.kind,
            self.event.reason,
            self.event.direction,
            self.event.audited,
            self.event.family,
            self.event.protocol,
            self.event.tcp_flags,
            self.event.hook,
            self.event.length,
            self.event.ifindex,
            self.event.identity[0],
            self.event.identity[1],
            self.event.endpoint[0],
            self.event.endpoint[1],
            htons(self.event.port[0]),
            htons(self.event.port[1]),
            self.event.cookie,
            exact(self.event.source, 16),
            exact(self.event.destination, 16),
            self.event.is_reply,
            self.event.icmp_error,
            htons(self.event.frontend_port),
            exact(self.event.frontend, 16),
            self.event.egress_cookie,
            exact(self.event.match, 2),
            self.event.next_hop,
            self.event.icmp_code,
            self.latency_us,
            self.bytes_,
            self.outcome,
            self.has_rule,
            exact(self.message, 528),
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                tuple.__new__(
                    Event,
                    [
                        v[0],
                        v[1],
                        v[2],
                        v[3],
                        v[4],
                        v[5],
                        v[6],
                        v[7],
                        v[8],
                        v[9],
                        v[10],
                        (v[11], v[12]),
                        (v[13], v[14]),
                        (ntohs(v[15]), ntohs(v[16])),
                        v[17],
                        v[18],
                        v[19],
                        v[20],
                        v[21],
                        ntohs(v[22]),
                        v[23],
                        v[24],
                        v[25],
                        v[26],
                        v[27],
                    ],
                ),
                v[28],
                v[29],
                v[30],
                v[31],
                v[32],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_EVENT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_EVENT_FORMAT.iter_unpack(data))


DNS_EVENT: Final = Codec("struct dns_event", 640, DnsEvent.pack, DnsEvent.unpack)


DNS_NAME_FORMAT = Struct("=QQIHBB256s")


class DnsName(NamedTuple):
    """``struct dns_name``, 280 bytes."""

    used_ns: int  # __u64
    id: int  # __u64
    expires: int  # __u32
    addresses: int  # __u16
    length: int  # __u8
    has_flows: int  # __u8
    text: bytes  # struct dns_text

    def pack(self) -> bytes:
        return DNS_NAME_FORMAT.pack(
            self.used_ns, self.id, self.expires, self.addresses, self.length, self.has_flows, exact(self.text, 256)
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4], v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_NAME_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_NAME_FORMAT.iter_unpack(data))


DNS_NAME: Final = Codec("struct dns_name", 280, DnsName.pack, DnsName.unpack)


DNS_OVERFLOW_FORMAT = Struct(
    "=QIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIIII"
)


class DnsOverflow(NamedTuple):
    """``struct dns_overflow``, 528 bytes."""

    max_rank: int  # __u64
    ranked: int  # __u32
    evicted: int  # __u32
    reach: tuple[int, ...]  # __u32[128]

    def pack(self) -> bytes:
        return DNS_OVERFLOW_FORMAT.pack(
            self.max_rank,
            self.ranked,
            self.evicted,
            self.reach[0],
            self.reach[1],
            self.reach[2],
            self.reach[3],
            self.reach[4],
            self.reach[5],
            self.reach[6],
            self.reach[7],
            self.reach[8],
            self.reach[9],
            self.reach[10],
            self.reach[11],
            self.reach[12],
            self.reach[13],
            self.reach[14],
            self.reach[15],
            self.reach[16],
            self.reach[17],
            self.reach[18],
            self.reach[19],
            self.reach[20],
            self.reach[21],
            self.reach[22],
            self.reach[23],
            self.reach[24],
            self.reach[25],
            self.reach[26],
            self.reach[27],
            self.reach[28],
            self.reach[29],
            self.reach[30],
            self.reach[31],
            self.reach[32],
            self.reach[33],
            self.reach[34],
            self.reach[35],
            self.reach[36],
            self.reach[37],
            self.reach[38],
            self.reach[39],
            self.reach[40],
            self.reach[41],
            self.reach[42],
            self.reach[43],
            self.reach[44],
            self.reach[45],
            self.reach[46],
            self.reach[47],
            self.reach[48],
            self.reach[49],
            self.reach[50],
            self.reach[51],
            self.reach[52],
            self.reach[53],
            self.reach[54],
            self.reach[55],
            self.reach[56],
            self.reach[57],
            self.reach[58],
            self.reach[59],
            self.reach[60],
            self.reach[61],
            self.reach[62],
            self.reach[63],
            self.reach[64],
            self.reach[65],
            self.reach[66],
            self.reach[67],
            self.reach[68],
            self.reach[69],
            self.reach[70],
            self.reach[71],
            self.reach[72],
            self.reach[73],
            self.reach[74],
            self.reach[75],
            self.reach[76],
            self.reach[77],
            self.reach[78],
            self.reach[79],
            self.reach[80],
            self.reach[81],
            self.reach[82],
            self.reach[83],
            self.reach[84],
            self.reach[85],
            self.reach[86],
            self.reach[87],
            self.reach[88],
            self.reach[89],
            self.reach[90],
            self.reach[91],
            self.reach[92],
            self.reach[93],
            self.reach[94],
            self.reach[95],
            self.reach[96],
            self.reach[97],
            self.reach[98],
            self.reach[99],
            self.reach[100],
            self.reach[101],
            self.reach[102],
            self.reach[103],
            self.reach[104],
            self.reach[105],
            self.reach[106],
            self.reach[107],
            self.reach[108],
            self.reach[109],
            self.reach[110],
            self.reach[111],
            self.reach[112],
            self.reach[113],
            self.reach[114],
            self.reach[115],
            self.reach[116],
            self.reach[117],
            self.reach[118],
            self.reach[119],
            self.reach[120],
            self.reach[121],
            self.reach[122],
            self.reach[123],
            self.reach[124],
            self.reach[125],
            self.reach[126],
            self.reach[127],
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                v[0],
                v[1],
                v[2],
                (
                    v[3],
                    v[4],
                    v[5],
                    v[6],
                    v[7],
                    v[8],
                    v[9],
                    v[10],
                    v[11],
                    v[12],
                    v[13],
                    v[14],
                    v[15],
                    v[16],
                    v[17],
                    v[18],
                    v[19],
                    v[20],
                    v[21],
                    v[22],
                    v[23],
                    v[24],
                    v[25],
                    v[26],
                    v[27],
                    v[28],
                    v[29],
                    v[30],
                    v[31],
                    v[32],
                    v[33],
                    v[34],
                    v[35],
                    v[36],
                    v[37],
                    v[38],
                    v[39],
                    v[40],
                    v[41],
                    v[42],
                    v[43],
                    v[44],
                    v[45],
                    v[46],
                    v[47],
                    v[48],
                    v[49],
                    v[50],
                    v[51],
                    v[52],
                    v[53],
                    v[54],
                    v[55],
                    v[56],
                    v[57],
                    v[58],
                    v[59],
                    v[60],
                    v[61],
                    v[62],
                    v[63],
                    v[64],
                    v[65],
                    v[66],
                    v[67],
                    v[68],
                    v[69],
                    v[70],
                    v[71],
                    v[72],
                    v[73],
                    v[74],
                    v[75],
                    v[76],
                    v[77],
                    v[78],
                    v[79],
                    v[80],
                    v[81],
                    v[82],
                    v[83],
                    v[84],
                    v[85],
                    v[86],
                    v[87],
                    v[88],
                    v[89],
                    v[90],
                    v[91],
                    v[92],
                    v[93],
                    v[94],
                    v[95],
                    v[96],
                    v[97],
                    v[98],
                    v[99],
                    v[100],
                    v[101],
                    v[102],
                    v[103],
                    v[104],
                    v[105],
                    v[106],
                    v[107],
                    v[108],
                    v[109],
                    v[110],
                    v[111],
                    v[112],
                    v[113],
                    v[114],
                    v[115],
                    v[116],
                    v[117],
                    v[118],
                    v[119],
                    v[120],
                    v[121],
                    v[122],
                    v[123],
                    v[124],
                    v[125],
                    v[126],
                    v[127],
                    v[128],
                    v[129],
                    v[130],
                ),
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_OVERFLOW_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_OVERFLOW_FORMAT.iter_unpack(data))


DNS_OVERFLOW: Final = Codec("struct dns_overflow", 528, DnsOverflow.pack, DnsOverflow.unpack)


DNS_PROXY_FORMAT = Struct("=I6s2x")


class DnsProxy(NamedTuple):
    """``struct dns_proxy``, 12 bytes."""

    ifindex: int  # __u32
    mac: bytes  # __u8[6]

    def pack(self) -> bytes:
        return DNS_PROXY_FORMAT.pack(self.ifindex, exact(self.mac, 6))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_PROXY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_PROXY_FORMAT.iter_unpack(data))


DNS_PROXY: Final = Codec("struct dns_proxy", 12, DnsProxy.pack, DnsProxy.unpack)


DNS_REQUEST_FORMAT = Struct("=16x16s16sQIHHBB6x")


class DnsRequest(NamedTuple):
    """``struct dns_request``, 72 bytes."""

    client: bytes  # struct address
    server: bytes  # struct address
    time_ns: int  # __u64
    latency_us: int  # __u32
    client_port: int  # __be16
    server_port: int  # __be16
    is_answer: int  # __u8
    is_continued: int  # __u8

    def pack(self) -> bytes:
        return DNS_REQUEST_FORMAT.pack(
            exact(self.client, 16),
            exact(self.server, 16),
            self.time_ns,
            self.latency_us,
            htons(self.client_port),
            htons(self.server_port),
            self.is_answer,
            self.is_continued,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], ntohs(v[4]), ntohs(v[5]), v[6], v[7]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_REQUEST_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_REQUEST_FORMAT.iter_unpack(data))


DNS_REQUEST: Final = Codec("struct dns_request", 72, DnsRequest.pack, DnsRequest.unpack)


DNS_REVIEW_FORMAT = Struct("=16x16s16sQ")


class DnsReview(NamedTuple):
    """``struct dns_review``, 56 bytes."""

    pod: bytes  # struct address
    peer: bytes  # struct address
    name: int  # __u64

    def pack(self) -> bytes:
        return DNS_REVIEW_FORMAT.pack(exact(self.pod, 16), exact(self.peer, 16), self.name)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_REVIEW_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_REVIEW_FORMAT.iter_unpack(data))


DNS_REVIEW: Final = Codec("struct dns_review", 56, DnsReview.pack, DnsReview.unpack)


DNS_SERVER_FORMAT = Struct("=16sIIHHBB2x")


class DnsServer(NamedTuple):
    """``struct dns_server``, 32 bytes."""

    address: bytes  # struct address
    identity: int  # __u32
    answered: int  # __u32
    owner: int  # __u16
    port: int  # __be16
    protocol: int  # __u8
    is_ipv6: int  # __u8

    def pack(self) -> bytes:
        return DNS_SERVER_FORMAT.pack(
            exact(self.address, 16),
            self.identity,
            self.answered,
            self.owner,
            htons(self.port),
            self.protocol,
            self.is_ipv6,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], ntohs(v[4]), v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_SERVER_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_SERVER_FORMAT.iter_unpack(data))


DNS_SERVER: Final = Codec("struct dns_server", 32, DnsServer.pack, DnsServer.unpack)


DNS_SET_KEY_FORMAT = Struct("=IHB1x")


class DnsSetKey(NamedTuple):
    """``struct dns_set_key``, 8 bytes."""

    ifindex: int  # __u32
    set: int  # __u16
    is_trusted: int  # __u8

    def pack(self) -> bytes:
        return DNS_SET_KEY_FORMAT.pack(self.ifindex, self.set, self.is_trusted)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_SET_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_SET_KEY_FORMAT.iter_unpack(data))


DNS_SET_KEY: Final = Codec("struct dns_set_key", 8, DnsSetKey.pack, DnsSetKey.unpack)


DNS_STATE_FORMAT = Struct("=HHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHHI")


class DnsState(NamedTuple):
    """``struct dns_state``, 84 bytes."""

    next: tuple[int, ...]  # __u16[40]
    pattern: int  # __u32

    def pack(self) -> bytes:
        return DNS_STATE_FORMAT.pack(
            self.next[0],
            self.next[1],
            self.next[2],
            self.next[3],
            self.next[4],
            self.next[5],
            self.next[6],
            self.next[7],
            self.next[8],
            self.next[9],
            self.next[10],
            self.next[11],
            self.next[12],
            self.next[13],
            self.next[14],
            self.next[15],
            self.next[16],
            self.next[17],
            self.next[18],
            self.next[19],
            self.next[20],
            self.next[21],
            self.next[22],
            self.next[23],
            self.next[24],
            self.next[25],
            self.next[26],
            self.next[27],
            self.next[28],
            self.next[29],
            self.next[30],
            self.next[31],
            self.next[32],
            self.next[33],
            self.next[34],
            self.next[35],
            self.next[36],
            self.next[37],
            self.next[38],
            self.next[39],
            self.pattern,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                (
                    v[0],
                    v[1],
                    v[2],
                    v[3],
                    v[4],
                    v[5],
                    v[6],
                    v[7],
                    v[8],
                    v[9],
                    v[10],
                    v[11],
                    v[12],
                    v[13],
                    v[14],
                    v[15],
                    v[16],
                    v[17],
                    v[18],
                    v[19],
                    v[20],
                    v[21],
                    v[22],
                    v[23],
                    v[24],
                    v[25],
                    v[26],
                    v[27],
                    v[28],
                    v[29],
                    v[30],
                    v[31],
                    v[32],
                    v[33],
                    v[34],
                    v[35],
                    v[36],
                    v[37],
                    v[38],
                    v[39],
                ),
                v[40],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_STATE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_STATE_FORMAT.iter_unpack(data))


DNS_STATE: Final = Codec("struct dns_state", 84, DnsState.pack, DnsState.unpack)


DNS_USE_FORMAT = Struct("=QII16sIIHHBB2x")


class DnsUse(NamedTuple):
    """``struct dns_use``, 48 bytes."""

    name: int  # __u64
    since: int  # __u32
    until: int  # __u32
    server: DnsServer  # struct dns_server

    def pack(self) -> bytes:
        return DNS_USE_FORMAT.pack(
            self.name,
            self.since,
            self.until,
            exact(self.server.address, 16),
            self.server.identity,
            self.server.answered,
            self.server.owner,
            htons(self.server.port),
            self.server.protocol,
            self.server.is_ipv6,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls, [v[0], v[1], v[2], tuple.__new__(DnsServer, [v[3], v[4], v[5], v[6], ntohs(v[7]), v[8], v[9]])]
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(DNS_USE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, DNS_USE_FORMAT.iter_unpack(data))


DNS_USE: Final = Codec("struct dns_use", 48, DnsUse.pack, DnsUse.unpack)


EGRESS_EXIT_FORMAT = Struct("=16sIBBB1x")


class EgressExit(NamedTuple):
    """``struct egress_exit``, 24 bytes."""

    address: bytes  # struct address
    ifindex: int  # __u32
    is_bound: int  # __u8
    is_ready: int  # __u8
    has_ipsec: int  # __u8

    def pack(self) -> bytes:
        return EGRESS_EXIT_FORMAT.pack(
            exact(self.address, 16), self.ifindex, self.is_bound, self.is_ready, self.has_ipsec
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_EXIT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_EXIT_FORMAT.iter_unpack(data))


EGRESS_EXIT: Final = Codec("struct egress_exit", 24, EgressExit.pack, EgressExit.unpack)


EGRESS_HEADER_FORMAT = Struct("=IB3xI")


class EgressHeader(NamedTuple):
    """``struct egress_header``, 12 bytes."""

    magic: int  # __be32
    kind: int  # __u8
    group: int  # __be32

    def pack(self) -> bytes:
        return EGRESS_HEADER_FORMAT.pack(htonl(self.magic), self.kind, htonl(self.group))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [ntohl(v[0]), v[1], ntohl(v[2])])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_HEADER_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_HEADER_FORMAT.iter_unpack(data))


EGRESS_HEADER: Final = Codec("struct egress_header", 12, EgressHeader.pack, EgressHeader.unpack)


EGRESS_IPSEC_KEY_FORMAT = Struct("=I16s16s")


class EgressIpsecKey(NamedTuple):
    """``struct egress_ipsec_key``, 36 bytes."""

    prefixlen: int  # __u32
    source: bytes  # struct address
    destination: bytes  # struct address

    def pack(self) -> bytes:
        return EGRESS_IPSEC_KEY_FORMAT.pack(self.prefixlen, exact(self.source, 16), exact(self.destination, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_IPSEC_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_IPSEC_KEY_FORMAT.iter_unpack(data))


EGRESS_IPSEC_KEY: Final = Codec("struct egress_ipsec_key", 36, EgressIpsecKey.pack, EgressIpsecKey.unpack)


EGRESS_MAPPING_FORMAT = Struct("=16sIIIIIHBB")


class EgressMapping(NamedTuple):
    """``struct egress_mapping``, 40 bytes."""

    pod: bytes  # struct address
    node: int  # __be32
    group: int  # __u32
    seen: int  # __u32
    copied: int  # __u32
    acknowledged: int  # __be32
    pod_port: int  # __be16
    state: int  # __u8
    is_reserved: int  # __u8

    def pack(self) -> bytes:
        return EGRESS_MAPPING_FORMAT.pack(
            exact(self.pod, 16),
            htonl(self.node),
            self.group,
            self.seen,
            self.copied,
            htonl(self.acknowledged),
            htons(self.pod_port),
            self.state,
            self.is_reserved,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohl(v[1]), v[2], v[3], v[4], ntohl(v[5]), ntohs(v[6]), v[7], v[8]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_MAPPING_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_MAPPING_FORMAT.iter_unpack(data))


EGRESS_MAPPING: Final = Codec("struct egress_mapping", 40, EgressMapping.pack, EgressMapping.unpack)


EGRESS_NAT_GROUP_FORMAT = Struct("=16sIBBB1x16sIBBB1x28sHHHH")


class EgressNatGroup(NamedTuple):
    """``struct egress_nat_group``, 84 bytes."""

    ipv4: EgressExit  # struct egress_exit
    ipv6: EgressExit  # struct egress_exit
    peers: bytes  # __u8[28]
    first_port: int  # __u16
    ports: int  # __u16
    first_own_port: int  # __u16
    own_ports: int  # __u16

    def pack(self) -> bytes:
        return EGRESS_NAT_GROUP_FORMAT.pack(
            exact(self.ipv4.address, 16),
            self.ipv4.ifindex,
            self.ipv4.is_bound,
            self.ipv4.is_ready,
            self.ipv4.has_ipsec,
            exact(self.ipv6.address, 16),
            self.ipv6.ifindex,
            self.ipv6.is_bound,
            self.ipv6.is_ready,
            self.ipv6.has_ipsec,
            exact(self.peers, 28),
            self.first_port,
            self.ports,
            self.first_own_port,
            self.own_ports,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                tuple.__new__(EgressExit, [v[0], v[1], v[2], v[3], v[4]]),
                tuple.__new__(EgressExit, [v[5], v[6], v[7], v[8], v[9]]),
                v[10],
                v[11],
                v[12],
                v[13],
                v[14],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_NAT_GROUP_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_NAT_GROUP_FORMAT.iter_unpack(data))


EGRESS_NAT_GROUP: Final = Codec("struct egress_nat_group", 84, EgressNatGroup.pack, EgressNatGroup.unpack)


EGRESS_NAT_LIMITS_FORMAT = Struct("=IIIIIII")


class EgressNatLimits(NamedTuple):
    """``struct egress_nat_limits``, 28 bytes."""

    tcp_seconds: int  # __u32
    tcp_ample_seconds: int  # __u32
    syn_seconds: int  # __u32
    closing_seconds: int  # __u32
    other_seconds: int  # __u32
    crowded_seconds: int  # __u32
    mappings: int  # __u32

    def pack(self) -> bytes:
        return EGRESS_NAT_LIMITS_FORMAT.pack(
            self.tcp_seconds,
            self.tcp_ample_seconds,
            self.syn_seconds,
            self.closing_seconds,
            self.other_seconds,
            self.crowded_seconds,
            self.mappings,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4], v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_NAT_LIMITS_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_NAT_LIMITS_FORMAT.iter_unpack(data))


EGRESS_NAT_LIMITS: Final = Codec("struct egress_nat_limits", 28, EgressNatLimits.pack, EgressNatLimits.unpack)


EGRESS_PATH_FORMAT = Struct("=IBB2x")


class EgressPath(NamedTuple):
    """``struct egress_path``, 8 bytes."""

    node: int  # __be32
    is_floating: int  # __u8
    is_silent: int  # __u8

    def pack(self) -> bytes:
        return EGRESS_PATH_FORMAT.pack(htonl(self.node), self.is_floating, self.is_silent)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [ntohl(v[0]), v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_PATH_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_PATH_FORMAT.iter_unpack(data))


EGRESS_PATH: Final = Codec("struct egress_path", 8, EgressPath.pack, EgressPath.unpack)


EGRESS_PATH_KEY_FORMAT = Struct("=III")


class EgressPathKey(NamedTuple):
    """``struct egress_path_key``, 12 bytes."""

    group: int  # __u32
    node: int  # __be32
    family: int  # __u32

    def pack(self) -> bytes:
        return EGRESS_PATH_KEY_FORMAT.pack(self.group, htonl(self.node), self.family)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohl(v[1]), v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_PATH_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_PATH_KEY_FORMAT.iter_unpack(data))


EGRESS_PATH_KEY: Final = Codec("struct egress_path_key", 12, EgressPathKey.pack, EgressPathKey.unpack)


EGRESS_PROBE_FORMAT = Struct("=8s4s4s16s")


class EgressProbe(NamedTuple):
    """``struct egress_probe``, 32 bytes."""

    cookie: bytes  # __u8[8]
    node: bytes  # __u8[4]
    ipv4: bytes  # __u8[4]
    ipv6: bytes  # __u8[16]

    def pack(self) -> bytes:
        return EGRESS_PROBE_FORMAT.pack(
            exact(self.cookie, 8), exact(self.node, 4), exact(self.ipv4, 4), exact(self.ipv6, 16)
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_PROBE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_PROBE_FORMAT.iter_unpack(data))


EGRESS_PROBE: Final = Codec("struct egress_probe", 32, EgressProbe.pack, EgressProbe.unpack)


EGRESS_RULE_FORMAT = Struct("=II")


class EgressRule(NamedTuple):
    """``struct egress_rule``, 8 bytes."""

    group: int  # __u32
    is_direct: int  # __u32

    def pack(self) -> bytes:
        return EGRESS_RULE_FORMAT.pack(self.group, self.is_direct)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_RULE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_RULE_FORMAT.iter_unpack(data))


EGRESS_RULE: Final = Codec("struct egress_rule", 8, EgressRule.pack, EgressRule.unpack)


EGRESS_RULE_KEY_FORMAT = Struct("=IIHH16s")


class EgressRuleKey(NamedTuple):
    """``struct egress_rule_key``, 28 bytes."""

    prefixlen: int  # __u32
    identity: int  # __u32
    endpoint: int  # __u16
    family: int  # __u16
    destination: bytes  # struct address

    def pack(self) -> bytes:
        return EGRESS_RULE_KEY_FORMAT.pack(
            self.prefixlen, self.identity, self.endpoint, self.family, exact(self.destination, 16)
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_RULE_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_RULE_KEY_FORMAT.iter_unpack(data))


EGRESS_RULE_KEY: Final = Codec("struct egress_rule_key", 28, EgressRuleKey.pack, EgressRuleKey.unpack)


EGRESS_SHORTAGE_FORMAT = Struct("=III")


class EgressShortage(NamedTuple):
    """``struct egress_shortage``, 12 bytes."""

    group: int  # __u32
    seen: int  # __u32
    drops: int  # __u32

    def pack(self) -> bytes:
        return EGRESS_SHORTAGE_FORMAT.pack(self.group, self.seen, self.drops)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EGRESS_SHORTAGE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EGRESS_SHORTAGE_FORMAT.iter_unpack(data))


EGRESS_SHORTAGE: Final = Codec("struct egress_shortage", 12, EgressShortage.pack, EgressShortage.unpack)


ENDPOINT_FORMAT = Struct("=IIHH6sB1x")


class Endpoint(NamedTuple):
    """``struct endpoint``, 20 bytes."""

    ifindex: int  # __u32
    identity: int  # __u32
    id: int  # __u16
    policy_slot: int  # __u16
    mac: bytes  # __u8[6]
    flags: int  # __u8

    def pack(self) -> bytes:
        return ENDPOINT_FORMAT.pack(
            self.ifindex, self.identity, self.id, self.policy_slot, exact(self.mac, 6), self.flags
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4], v[5]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(ENDPOINT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, ENDPOINT_FORMAT.iter_unpack(data))


ENDPOINT: Final = Codec("struct endpoint", 20, Endpoint.pack, Endpoint.unpack)


ENDPOINT_KEY_FORMAT = Struct("=16s")


class EndpointKey(NamedTuple):
    """``struct endpoint_key``, 16 bytes."""

    address: bytes  # struct address

    def pack(self) -> bytes:
        return ENDPOINT_KEY_FORMAT.pack(exact(self.address, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(ENDPOINT_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, ENDPOINT_KEY_FORMAT.iter_unpack(data))


ENDPOINT_KEY: Final = Codec("struct endpoint_key", 16, EndpointKey.pack, EndpointKey.unpack)


ENTRY_NODE_FORMAT = Struct("=16s16sI")


class EntryNode(NamedTuple):
    """``struct entry_node``, 36 bytes."""

    ipv4: bytes  # struct address
    ipv6: bytes  # struct address
    total: int  # __u32

    def pack(self) -> bytes:
        return ENTRY_NODE_FORMAT.pack(exact(self.ipv4, 16), exact(self.ipv6, 16), self.total)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(ENTRY_NODE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, ENTRY_NODE_FORMAT.iter_unpack(data))


ENTRY_NODE: Final = Codec("struct entry_node", 36, EntryNode.pack, EntryNode.unpack)


EVENT_BUDGET_FORMAT = Struct("=II")


class EventBudget(NamedTuple):
    """``struct event_budget``, 8 bytes."""

    refilled: int  # __u32
    credit: int  # __u32

    def pack(self) -> bytes:
        return EVENT_BUDGET_FORMAT.pack(self.refilled, self.credit)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EVENT_BUDGET_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EVENT_BUDGET_FORMAT.iter_unpack(data))


EVENT_BUDGET: Final = Codec("struct event_budget", 8, EventBudget.pack, EventBudget.unpack)


NAT_KEY_FORMAT = Struct("=16s16sHHBB2x")


class NatKey(NamedTuple):
    """``struct nat_key``, 40 bytes."""

    remote: bytes  # struct address
    local: bytes  # struct address
    remote_port: int  # __be16
    local_port: int  # __be16
    protocol: int  # __u8
    is_reply: int  # __u8

    def pack(self) -> bytes:
        return NAT_KEY_FORMAT.pack(
            exact(self.remote, 16),
            exact(self.local, 16),
            htons(self.remote_port),
            htons(self.local_port),
            self.protocol,
            self.is_reply,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2]), ntohs(v[3]), v[4], v[5]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NAT_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NAT_KEY_FORMAT.iter_unpack(data))


NAT_KEY: Final = Codec("struct nat_key", 40, NatKey.pack, NatKey.unpack)


HOP_FORMAT = Struct("=II12sHB1x")


class Hop(NamedTuple):
    """``struct hop``, 24 bytes."""

    checked: int  # __u32
    ifindex: int  # __u32
    macs: bytes  # __u8[12]
    mtu: int  # __u16
    is_resolved: int  # __u8

    def pack(self) -> bytes:
        return HOP_FORMAT.pack(self.checked, self.ifindex, exact(self.macs, 12), self.mtu, self.is_resolved)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HOP_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HOP_FORMAT.iter_unpack(data))


HOP: Final = Codec("struct hop", 24, Hop.pack, Hop.unpack)


EXTERNAL_FLOW_FORMAT = Struct("=16s16sHHBB2x16s16sHHBB2xII12sHB1xII12sHB1xIIIIIIIBBBB")


class ExternalFlow(NamedTuple):
    """``struct external_flow``, 160 bytes."""

    outer: NatKey  # struct nat_key
    inner: NatKey  # struct nat_key
    to_backend: Hop  # struct hop
    to_client: Hop  # struct hop
    number: int  # __u32
    service: int  # __u32
    stamp: int  # __u32
    last_seen: int  # __u32
    sequence: int  # __u32
    acknowledged: int  # __u32
    tunnel: int  # __be32
    way: int  # __u8
    state: int  # __u8
    is_to_pod: int  # __u8
    is_load: int  # __u8

    def pack(self) -> bytes:
        return EXTERNAL_FLOW_FORMAT.pack(
            exact(self.outer.remote, 16),
            exact(self.outer.local, 16),
            htons(self.outer.remote_port),
            htons(self.outer.local_port),
            self.outer.protocol,
            self.outer.is_reply,
            exact(self.inner.remote, 16),
            exact(self.inner.local, 16),
            htons(self.inner.remote_port),
            htons(self.inner.local_port),
            self.inner.protocol,
            self.inner.is_reply,
            self.to_backend.checked,
            self.to_backend.ifindex,
            exact(self.to_backend.macs, 12),
            self.to_backend.mtu,
            self.to_backend.is_resolved,
            self.to_client.checked,
            self.to_client.ifindex,
            exact(self.to_client.macs, 12),
            self.to_client.mtu,
            self.to_client.is_resolved,
            self.number,
            self.service,
            self.stamp,
            self.last_seen,
            self.sequence,
            self.acknowledged,
            htonl(self.tunnel),
            self.way,
            self.state,
            self.is_to_pod,
            self.is_load,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                tuple.__new__(NatKey, [v[0], v[1], ntohs(v[2]), ntohs(v[3]), v[4], v[5]]),
                tuple.__new__(NatKey, [v[6], v[7], ntohs(v[8]), ntohs(v[9]), v[10], v[11]]),
                tuple.__new__(Hop, [v[12], v[13], v[14], v[15], v[16]]),
                tuple.__new__(Hop, [v[17], v[18], v[19], v[20], v[21]]),
                v[22],
                v[23],
                v[24],
                v[25],
                v[26],
                v[27],
                ntohl(v[28]),
                v[29],
                v[30],
                v[31],
                v[32],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(EXTERNAL_FLOW_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, EXTERNAL_FLOW_FORMAT.iter_unpack(data))


EXTERNAL_FLOW: Final = Codec("struct external_flow", 160, ExternalFlow.pack, ExternalFlow.unpack)


FLOW_ACCOUNT_FORMAT = Struct("=IIIIIIIIIII")


class FlowAccount(NamedTuple):
    """``struct flow_account``, 44 bytes."""

    created: tuple[int, int]  # __u32[2]
    removed: tuple[int, int]  # __u32[2]
    capacity: tuple[int, int]  # __u32[2]
    share: int  # __u32
    sweep: int  # __u32
    last_swept: int  # __u32
    lease: int  # __u32
    is_pressed: int  # __u32

    def pack(self) -> bytes:
        return FLOW_ACCOUNT_FORMAT.pack(
            self.created[0],
            self.created[1],
            self.removed[0],
            self.removed[1],
            self.capacity[0],
            self.capacity[1],
            self.share,
            self.sweep,
            self.last_swept,
            self.lease,
            self.is_pressed,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [(v[0], v[1]), (v[2], v[3]), (v[4], v[5]), v[6], v[7], v[8], v[9], v[10]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(FLOW_ACCOUNT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, FLOW_ACCOUNT_FORMAT.iter_unpack(data))


FLOW_ACCOUNT: Final = Codec("struct flow_account", 44, FlowAccount.pack, FlowAccount.unpack)


FLOW_SHARE_FORMAT = Struct("=II")


class FlowShare(NamedTuple):
    """``struct flow_share``, 8 bytes."""

    created: int  # __u32
    removed: int  # __u32

    def pack(self) -> bytes:
        return FLOW_SHARE_FORMAT.pack(self.created, self.removed)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(FLOW_SHARE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, FLOW_SHARE_FORMAT.iter_unpack(data))


FLOW_SHARE: Final = Codec("struct flow_share", 8, FlowShare.pack, FlowShare.unpack)


FRAGMENT_FORMAT = Struct("=16s16sIIHHHBB")


class Fragment(NamedTuple):
    """``struct fragment``, 48 bytes."""

    source: bytes  # struct address
    destination: bytes  # struct address
    id: int  # __be32
    ifindex: int  # __u32
    port: tuple[int, int]  # __be16[2]
    bytes_: int  # __u16
    protocol: int  # __u8
    icmp_type: int  # __u8

    def pack(self) -> bytes:
        return FRAGMENT_FORMAT.pack(
            exact(self.source, 16),
            exact(self.destination, 16),
            htonl(self.id),
            self.ifindex,
            htons(self.port[0]),
            htons(self.port[1]),
            self.bytes_,
            self.protocol,
            self.icmp_type,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohl(v[2]), v[3], (ntohs(v[4]), ntohs(v[5])), v[6], v[7], v[8]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(FRAGMENT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, FRAGMENT_FORMAT.iter_unpack(data))


FRAGMENT: Final = Codec("struct fragment", 48, Fragment.pack, Fragment.unpack)


FRAGMENT_PATH_FORMAT = Struct("=QII")


class FragmentPath(NamedTuple):
    """``struct fragment_path``, 16 bytes."""

    hash: int  # __u64
    seen: int  # __u32
    kind: int  # __u32

    def pack(self) -> bytes:
        return FRAGMENT_PATH_FORMAT.pack(self.hash, self.seen, self.kind)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(FRAGMENT_PATH_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, FRAGMENT_PATH_FORMAT.iter_unpack(data))


FRAGMENT_PATH: Final = Codec("struct fragment_path", 16, FragmentPath.pack, FragmentPath.unpack)


FRONTEND_FORMAT = Struct("=IIQQIHH")


class Frontend(NamedTuple):
    """``struct frontend``, 32 bytes."""

    service: int  # __u32
    maglev: int  # __u32
    set: int  # __u64
    ranges: int  # __u64
    affinity_seconds: int  # __u32
    count_: int  # __u16
    flags: int  # __u16

    def pack(self) -> bytes:
        return FRONTEND_FORMAT.pack(
            self.service, self.maglev, self.set, self.ranges, self.affinity_seconds, self.count_, self.flags
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4], v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(FRONTEND_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, FRONTEND_FORMAT.iter_unpack(data))


FRONTEND: Final = Codec("struct frontend", 32, Frontend.pack, Frontend.unpack)


FRONTEND_KEY_FORMAT = Struct("=16sHBB")


class FrontendKey(NamedTuple):
    """``struct frontend_key``, 20 bytes."""

    address: bytes  # struct address
    port: int  # __be16
    protocol: int  # __u8
    is_external: int  # __u8

    def pack(self) -> bytes:
        return FRONTEND_KEY_FORMAT.pack(exact(self.address, 16), htons(self.port), self.protocol, self.is_external)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohs(v[1]), v[2], v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(FRONTEND_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, FRONTEND_KEY_FORMAT.iter_unpack(data))


FRONTEND_KEY: Final = Codec("struct frontend_key", 20, FrontendKey.pack, FrontendKey.unpack)


HANDSHAKE_KEY_FORMAT = Struct("=16s16sHH")


class HandshakeKey(NamedTuple):
    """``struct handshake_key``, 36 bytes."""

    client: bytes  # struct address
    server: bytes  # struct address
    client_port: int  # __be16
    server_port: int  # __be16

    def pack(self) -> bytes:
        return HANDSHAKE_KEY_FORMAT.pack(
            exact(self.client, 16), exact(self.server, 16), htons(self.client_port), htons(self.server_port)
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2]), ntohs(v[3])])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HANDSHAKE_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HANDSHAKE_KEY_FORMAT.iter_unpack(data))


HANDSHAKE_KEY: Final = Codec("struct handshake_key", 36, HandshakeKey.pack, HandshakeKey.unpack)


HOLD_KEY_FORMAT = Struct("=II16s")


class HoldKey(NamedTuple):
    """``struct hold_key``, 24 bytes."""

    prefixlen: int  # __u32
    endpoint: int  # __u32
    address: bytes  # struct address

    def pack(self) -> bytes:
        return HOLD_KEY_FORMAT.pack(self.prefixlen, self.endpoint, exact(self.address, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HOLD_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HOLD_KEY_FORMAT.iter_unpack(data))


HOLD_KEY: Final = Codec("struct hold_key", 24, HoldKey.pack, HoldKey.unpack)


HOST_ADDRESS_KEY_FORMAT = Struct("=16s")


class HostAddressKey(NamedTuple):
    """``struct host_address_key``, 16 bytes."""

    address: bytes  # struct address

    def pack(self) -> bytes:
        return HOST_ADDRESS_KEY_FORMAT.pack(exact(self.address, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HOST_ADDRESS_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HOST_ADDRESS_KEY_FORMAT.iter_unpack(data))


HOST_ADDRESS_KEY: Final = Codec("struct host_address_key", 16, HostAddressKey.pack, HostAddressKey.unpack)


HOST_GUARD_KEY_FORMAT = Struct("=IBBHI16s")


class HostGuardKey(NamedTuple):
    """``struct host_guard_key``, 28 bytes."""

    prefixlen: int  # __u32
    direction: int  # __u8
    protocol: int  # __u8
    port: int  # __be16
    peer: int  # __u32
    address: bytes  # struct address

    def pack(self) -> bytes:
        return HOST_GUARD_KEY_FORMAT.pack(
            self.prefixlen, self.direction, self.protocol, htons(self.port), self.peer, exact(self.address, 16)
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], ntohs(v[3]), v[4], v[5]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HOST_GUARD_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HOST_GUARD_KEY_FORMAT.iter_unpack(data))


HOST_GUARD_KEY: Final = Codec("struct host_guard_key", 28, HostGuardKey.pack, HostGuardKey.unpack)


HOST_QUERY_FORMAT = Struct("=16x16s16sHHHBB")


class HostQuery(NamedTuple):
    """``struct host_query``, 56 bytes."""

    remote: bytes  # struct address
    local: bytes  # struct address
    remote_port: int  # __be16
    local_port: int  # __be16
    slot: int  # __u16
    protocol: int  # __u8
    direction: int  # __u8

    def pack(self) -> bytes:
        return HOST_QUERY_FORMAT.pack(
            exact(self.remote, 16),
            exact(self.local, 16),
            htons(self.remote_port),
            htons(self.local_port),
            self.slot,
            self.protocol,
            self.direction,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2]), ntohs(v[3]), v[4], v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HOST_QUERY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HOST_QUERY_FORMAT.iter_unpack(data))


HOST_QUERY: Final = Codec("struct host_query", 56, HostQuery.pack, HostQuery.unpack)


HOST_STATE_FORMAT = Struct("=QIIII")


class HostState(NamedTuple):
    """``struct host_state``, 24 bytes."""

    deadline_ns: int  # __u64
    confirmed_subject: int  # __u32
    trial_subject: int  # __u32
    confirmed_slot: int  # __u32
    trial_slot: int  # __u32

    def pack(self) -> bytes:
        return HOST_STATE_FORMAT.pack(
            self.deadline_ns, self.confirmed_subject, self.trial_subject, self.confirmed_slot, self.trial_slot
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HOST_STATE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HOST_STATE_FORMAT.iter_unpack(data))


HOST_STATE: Final = Codec("struct host_state", 24, HostState.pack, HostState.unpack)


HTTP_PROXY_FORMAT = Struct("=II6s2x")


class HttpProxy(NamedTuple):
    """``struct http_proxy``, 16 bytes."""

    ifindex: int  # __u32
    netns_id: int  # __u32
    mac: bytes  # __u8[6]

    def pack(self) -> bytes:
        return HTTP_PROXY_FORMAT.pack(self.ifindex, self.netns_id, exact(self.mac, 6))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(HTTP_PROXY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, HTTP_PROXY_FORMAT.iter_unpack(data))


HTTP_PROXY: Final = Codec("struct http_proxy", 16, HttpProxy.pack, HttpProxy.unpack)


IPCACHE_ENTRY_FORMAT = Struct("=IIHH")


class IpcacheEntry(NamedTuple):
    """``struct ipcache_entry``, 12 bytes."""

    identity: int  # __u32
    tunnel: int  # __be32
    flags: int  # __u16
    owner: int  # __u16

    def pack(self) -> bytes:
        return IPCACHE_ENTRY_FORMAT.pack(self.identity, htonl(self.tunnel), self.flags, self.owner)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohl(v[1]), v[2], v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(IPCACHE_ENTRY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, IPCACHE_ENTRY_FORMAT.iter_unpack(data))


IPCACHE_ENTRY: Final = Codec("struct ipcache_entry", 12, IpcacheEntry.pack, IpcacheEntry.unpack)


IPCACHE_KEY_FORMAT = Struct("=I16s")


class IpcacheKey(NamedTuple):
    """``struct ipcache_key``, 20 bytes."""

    prefixlen: int  # __u32
    address: bytes  # struct address

    def pack(self) -> bytes:
        return IPCACHE_KEY_FORMAT.pack(self.prefixlen, exact(self.address, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(IPCACHE_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, IPCACHE_KEY_FORMAT.iter_unpack(data))


IPCACHE_KEY: Final = Codec("struct ipcache_key", 20, IpcacheKey.pack, IpcacheKey.unpack)


L2_CLAIM_FORMAT = Struct("=I6s2x")


class L2Claim(NamedTuple):
    """``struct l2_claim``, 12 bytes."""

    ifindex: int  # __u32
    mac: bytes  # __u8[6]

    def pack(self) -> bytes:
        return L2_CLAIM_FORMAT.pack(self.ifindex, exact(self.mac, 6))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(L2_CLAIM_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, L2_CLAIM_FORMAT.iter_unpack(data))


L2_CLAIM: Final = Codec("struct l2_claim", 12, L2Claim.pack, L2Claim.unpack)


METRIC_FORMAT = Struct("=QQ")


class Metric(NamedTuple):
    """``struct metric``, 16 bytes."""

    packets: int  # __u64
    bytes_: int  # __u64

    def pack(self) -> bytes:
        return METRIC_FORMAT.pack(self.packets, self.bytes_)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(METRIC_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, METRIC_FORMAT.iter_unpack(data))


METRIC: Final = Codec("struct metric", 16, Metric.pack, Metric.unpack)


MOVE_FORMAT = Struct("=QII")


class Move(NamedTuple):
    """``struct move``, 16 bytes."""

    since_ns: int  # __u64
    listener: int  # __u32
    state: int  # __u32

    def pack(self) -> bytes:
        return MOVE_FORMAT.pack(self.since_ns, self.listener, self.state)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(MOVE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, MOVE_FORMAT.iter_unpack(data))


MOVE: Final = Codec("struct move", 16, Move.pack, Move.unpack)


MOVE_KEY_FORMAT = Struct("=16s16sHHI")


class MoveKey(NamedTuple):
    """``struct move_key``, 40 bytes."""

    client: bytes  # struct address
    server: bytes  # struct address
    client_port: int  # __be16
    server_port: int  # __be16
    home: int  # __u32

    def pack(self) -> bytes:
        return MOVE_KEY_FORMAT.pack(
            exact(self.client, 16), exact(self.server, 16), htons(self.client_port), htons(self.server_port), self.home
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], ntohs(v[2]), ntohs(v[3]), v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(MOVE_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, MOVE_KEY_FORMAT.iter_unpack(data))


MOVE_KEY: Final = Codec("struct move_key", 40, MoveKey.pack, MoveKey.unpack)


NAT_ENTRY_FORMAT = Struct("=IIIHH16sB3x")


class NatEntry(NamedTuple):
    """``struct nat_entry``, 36 bytes."""

    tag: int  # __u32
    checked: int  # __u32
    number: int  # __u32
    endpoint: int  # __u16
    port: int  # __be16
    address: bytes  # struct address
    is_node: int  # __u8

    def pack(self) -> bytes:
        return NAT_ENTRY_FORMAT.pack(
            self.tag, self.checked, self.number, self.endpoint, htons(self.port), exact(self.address, 16), self.is_node
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], ntohs(v[4]), v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NAT_ENTRY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NAT_ENTRY_FORMAT.iter_unpack(data))


NAT_ENTRY: Final = Codec("struct nat_entry", 36, NatEntry.pack, NatEntry.unpack)


NAT_PORTS_FORMAT = Struct("=HHHH")


class NatPorts(NamedTuple):
    """``struct nat_ports``, 8 bytes."""

    first: int  # __u16
    last: int  # __u16
    lowest: int  # __u16
    highest: int  # __u16

    def pack(self) -> bytes:
        return NAT_PORTS_FORMAT.pack(self.first, self.last, self.lowest, self.highest)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NAT_PORTS_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NAT_PORTS_FORMAT.iter_unpack(data))


NAT_PORTS: Final = Codec("struct nat_ports", 8, NatPorts.pack, NatPorts.unpack)


NAT_TURN_FORMAT = Struct("=IH2x")


class NatTurn(NamedTuple):
    """``struct nat_turn``, 8 bytes."""

    number: int  # __u32
    endpoint: int  # __u16

    def pack(self) -> bytes:
        return NAT_TURN_FORMAT.pack(self.number, self.endpoint)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NAT_TURN_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NAT_TURN_FORMAT.iter_unpack(data))


NAT_TURN: Final = Codec("struct nat_turn", 8, NatTurn.pack, NatTurn.unpack)


NAT_USAGE_FORMAT = Struct("=II")


class NatUsage(NamedTuple):
    """``struct nat_usage``, 8 bytes."""

    head: int  # __u32
    tail: int  # __u32

    def pack(self) -> bytes:
        return NAT_USAGE_FORMAT.pack(self.head, self.tail)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NAT_USAGE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NAT_USAGE_FORMAT.iter_unpack(data))


NAT_USAGE: Final = Codec("struct nat_usage", 8, NatUsage.pack, NatUsage.unpack)


NEW_OWNER_FORMAT = Struct("=II")


class NewOwner(NamedTuple):
    """``struct new_owner``, 8 bytes."""

    owner: int  # __u32
    since: int  # __u32

    def pack(self) -> bytes:
        return NEW_OWNER_FORMAT.pack(self.owner, self.since)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NEW_OWNER_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NEW_OWNER_FORMAT.iter_unpack(data))


NEW_OWNER: Final = Codec("struct new_owner", 8, NewOwner.pack, NewOwner.unpack)


NEXT_HOP_FORMAT = Struct("=II6sBB")


class NextHop(NamedTuple):
    """``struct next_hop``, 16 bytes."""

    ifindex: int  # __u32
    tunnel: int  # __be32
    mac: bytes  # __u8[6]
    is_queued: int  # __u8
    kind: int  # __u8

    def pack(self) -> bytes:
        return NEXT_HOP_FORMAT.pack(self.ifindex, htonl(self.tunnel), exact(self.mac, 6), self.is_queued, self.kind)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohl(v[1]), v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NEXT_HOP_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NEXT_HOP_FORMAT.iter_unpack(data))


NEXT_HOP: Final = Codec("struct next_hop", 16, NextHop.pack, NextHop.unpack)


NUMBERING_FORMAT = Struct("=HH")


class Numbering(NamedTuple):
    """``struct numbering``, 4 bytes."""

    cluster_id: int  # __u16
    shift: int  # __u16

    def pack(self) -> bytes:
        return NUMBERING_FORMAT.pack(self.cluster_id, self.shift)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(NUMBERING_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, NUMBERING_FORMAT.iter_unpack(data))


NUMBERING: Final = Codec("struct numbering", 4, Numbering.pack, Numbering.unpack)


PACKET_FORMAT = Struct("=16s16sHHHHBBBBBBBBIIIIIBBBB16sHHI")


class Packet(NamedTuple):
    """``struct packet``, 96 bytes."""

    source: bytes  # struct address
    destination: bytes  # struct address
    source_port: int  # __be16
    destination_port: int  # __be16
    offset: int  # __u16
    quoted: int  # __u16
    family: int  # __u8
    protocol: int  # __u8
    tcp_flags: int  # __u8
    icmp_type: int  # __u8
    is_known: int  # __u8
    is_error: int  # __u8
    hook: int  # __u8
    fragment: int  # __u8
    fragment_id: int  # __be32
    identity: int  # __u32
    tunnel: int  # __be32
    sequence: int  # __be32
    acknowledged: int  # __be32
    icmp_code: int  # __u8
    is_from_envoy: int  # __u8
    is_forwarded: int  # __u8
    is_direct: int  # __u8
    frontend: bytes  # struct address
    frontend_port: int  # __be16
    client_port: int  # __be16
    translation: int  # __u32

    def pack(self) -> bytes:
        return PACKET_FORMAT.pack(
            exact(self.source, 16),
            exact(self.destination, 16),
            htons(self.source_port),
            htons(self.destination_port),
            self.offset,
            self.quoted,
            self.family,
            self.protocol,
            self.tcp_flags,
            self.icmp_type,
            self.is_known,
            self.is_error,
            self.hook,
            self.fragment,
            htonl(self.fragment_id),
            self.identity,
            htonl(self.tunnel),
            htonl(self.sequence),
            htonl(self.acknowledged),
            self.icmp_code,
            self.is_from_envoy,
            self.is_forwarded,
            self.is_direct,
            exact(self.frontend, 16),
            htons(self.frontend_port),
            htons(self.client_port),
            self.translation,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                v[0],
                v[1],
                ntohs(v[2]),
                ntohs(v[3]),
                v[4],
                v[5],
                v[6],
                v[7],
                v[8],
                v[9],
                v[10],
                v[11],
                v[12],
                v[13],
                ntohl(v[14]),
                v[15],
                ntohl(v[16]),
                ntohl(v[17]),
                ntohl(v[18]),
                v[19],
                v[20],
                v[21],
                v[22],
                v[23],
                ntohs(v[24]),
                ntohs(v[25]),
                v[26],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(PACKET_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, PACKET_FORMAT.iter_unpack(data))


PACKET: Final = Codec("struct packet", 96, Packet.pack, Packet.unpack)


POLICY_ENTRY_FORMAT = Struct("=IIBBB1x")


class PolicyEntry(NamedTuple):
    """``struct policy_entry``, 12 bytes."""

    precedence: int  # __u32
    cookie: int  # __u32
    deny: int  # __u8
    audit: int  # __u8
    is_member: int  # __u8

    def pack(self) -> bytes:
        return POLICY_ENTRY_FORMAT.pack(self.precedence, self.cookie, self.deny, self.audit, self.is_member)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(POLICY_ENTRY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, POLICY_ENTRY_FORMAT.iter_unpack(data))


POLICY_ENTRY: Final = Codec("struct policy_entry", 12, PolicyEntry.pack, PolicyEntry.unpack)


POLICY_KEY_FORMAT = Struct("=HBBIHBB")


class PolicyKey(NamedTuple):
    """``struct policy_key``, 12 bytes."""

    slot: int  # __u16
    set: int  # __u8
    direction: int  # __u8
    identity: int  # __u32
    port: int  # __be16
    protocol: int  # __u8
    shape: int  # __u8

    def pack(self) -> bytes:
        return POLICY_KEY_FORMAT.pack(
            self.slot, self.set, self.direction, self.identity, htons(self.port), self.protocol, self.shape
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3], ntohs(v[4]), v[5], v[6]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(POLICY_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, POLICY_KEY_FORMAT.iter_unpack(data))


POLICY_KEY: Final = Codec("struct policy_key", 12, PolicyKey.pack, PolicyKey.unpack)


POLICY_VERSION_FORMAT = Struct("=II")


class PolicyVersion(NamedTuple):
    """``struct policy_version``, 8 bytes."""

    revision: int  # __u32
    set: int  # __u32 : 1
    audit: int  # __u32 : 1
    named_only: int  # __u32 : 2
    every_pod: int  # __u32 : 2
    has_names: int  # __u32 : 1
    proxied: int  # __u32 : 2
    shapes: int  # __u32 : 18

    def pack(self) -> bytes:
        return POLICY_VERSION_FORMAT.pack(
            self.revision,
            fit(self.set, 1)
            | fit(self.audit, 1) << 1
            | fit(self.named_only, 2) << 2
            | fit(self.every_pod, 2) << 4
            | fit(self.has_names, 1) << 6
            | fit(self.proxied, 2) << 7
            | fit(self.shapes, 18) << 14,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                v[0],
                v[1] & 0x1,
                v[1] >> 1 & 0x1,
                v[1] >> 2 & 0x3,
                v[1] >> 4 & 0x3,
                v[1] >> 6 & 0x1,
                v[1] >> 7 & 0x3,
                v[1] >> 14 & 0x3FFFF,
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(POLICY_VERSION_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, POLICY_VERSION_FORMAT.iter_unpack(data))


POLICY_VERSION: Final = Codec("struct policy_version", 8, PolicyVersion.pack, PolicyVersion.unpack)


POLICY_SLOT_FORMAT = Struct("=IIIIII")


class PolicySlot(NamedTuple):
    """``struct policy_slot``, 24 bytes."""

    current: PolicyVersion  # struct policy_version
    next: PolicyVersion  # struct policy_version
    epoch: int  # __u32
    identity: int  # __u32

    def pack(self) -> bytes:
        return POLICY_SLOT_FORMAT.pack(
            self.current.revision,
            fit(self.current.set, 1)
            | fit(self.current.audit, 1) << 1
            | fit(self.current.named_only, 2) << 2
            | fit(self.current.every_pod, 2) << 4
            | fit(self.current.has_names, 1) << 6
            | fit(self.current.proxied, 2) << 7
            | fit(self.current.shapes, 18) << 14,
            self.next.revision,
            fit(self.next.set, 1)
            | fit(self.next.audit, 1) << 1
            | fit(self.next.named_only, 2) << 2
            | fit(self.next.every_pod, 2) << 4
            | fit(self.next.has_names, 1) << 6
            | fit(self.next.proxied, 2) << 7
            | fit(self.next.shapes, 18) << 14,
            self.epoch,
            self.identity,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [
                tuple.__new__(
                    PolicyVersion,
                    [
                        v[0],
                        v[1] & 0x1,
                        v[1] >> 1 & 0x1,
                        v[1] >> 2 & 0x3,
                        v[1] >> 4 & 0x3,
                        v[1] >> 6 & 0x1,
                        v[1] >> 7 & 0x3,
                        v[1] >> 14 & 0x3FFFF,
                    ],
                ),
                tuple.__new__(
                    PolicyVersion,
                    [
                        v[2],
                        v[3] & 0x1,
                        v[3] >> 1 & 0x1,
                        v[3] >> 2 & 0x3,
                        v[3] >> 4 & 0x3,
                        v[3] >> 6 & 0x1,
                        v[3] >> 7 & 0x3,
                        v[3] >> 14 & 0x3FFFF,
                    ],
                ),
                v[4],
                v[5],
            ],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(POLICY_SLOT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, POLICY_SLOT_FORMAT.iter_unpack(data))


POLICY_SLOT: Final = Codec("struct policy_slot", 24, PolicySlot.pack, PolicySlot.unpack)


PROXY_USER_FORMAT = Struct("=16sI4x")


class ProxyUser(NamedTuple):
    """``struct proxy_user``, 24 bytes."""

    address: bytes  # struct address
    is_server: int  # __u32

    def pack(self) -> bytes:
        return PROXY_USER_FORMAT.pack(exact(self.address, 16), self.is_server)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(PROXY_USER_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, PROXY_USER_FORMAT.iter_unpack(data))


PROXY_USER: Final = Codec("struct proxy_user", 24, ProxyUser.pack, ProxyUser.unpack)


REPLACED_FLOW_FORMAT = Struct("=I16sHB1xII")


class ReplacedFlow(NamedTuple):
    """``struct replaced_flow``, 32 bytes."""

    backend: Backend  # struct backend
    sequence: int  # __u32
    new_sequence: int  # __u32

    def pack(self) -> bytes:
        return REPLACED_FLOW_FORMAT.pack(
            self.backend.service,
            exact(self.backend.address, 16),
            htons(self.backend.port),
            self.backend.protocol,
            self.sequence,
            self.new_sequence,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [tuple.__new__(Backend, [v[0], v[1], ntohs(v[2]), v[3]]), v[4], v[5]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(REPLACED_FLOW_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, REPLACED_FLOW_FORMAT.iter_unpack(data))


REPLACED_FLOW: Final = Codec("struct replaced_flow", 32, ReplacedFlow.pack, ReplacedFlow.unpack)


SLOT_FORMAT = Struct("=16sHHHH")


class Slot(NamedTuple):
    """``struct slot``, 24 bytes."""

    address: bytes  # struct address
    port: int  # __be16
    weight: int  # __u16
    yields: int  # __u16
    alias: int  # __u16

    def pack(self) -> bytes:
        return SLOT_FORMAT.pack(exact(self.address, 16), htons(self.port), self.weight, self.yields, self.alias)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], ntohs(v[1]), v[2], v[3], v[4]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(SLOT_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, SLOT_FORMAT.iter_unpack(data))


SLOT: Final = Codec("struct slot", 24, Slot.pack, Slot.unpack)


SLOT_KEY_FORMAT = Struct("=IIQ")


class SlotKey(NamedTuple):
    """``struct slot_key``, 16 bytes."""

    service: int  # __u32
    index_: int  # __u32
    set: int  # __u64

    def pack(self) -> bytes:
        return SLOT_KEY_FORMAT.pack(self.service, self.index_, self.set)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(SLOT_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, SLOT_KEY_FORMAT.iter_unpack(data))


SLOT_KEY: Final = Codec("struct slot_key", 16, SlotKey.pack, SlotKey.unpack)


SOCKET_POD_FORMAT = Struct("=16s16s")


class SocketPod(NamedTuple):
    """``struct socket_pod``, 32 bytes."""

    ipv4: bytes  # struct address
    ipv6: bytes  # struct address

    def pack(self) -> bytes:
        return SOCKET_POD_FORMAT.pack(exact(self.ipv4, 16), exact(self.ipv6, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(SOCKET_POD_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, SOCKET_POD_FORMAT.iter_unpack(data))


SOCKET_POD: Final = Codec("struct socket_pod", 32, SocketPod.pack, SocketPod.unpack)


SOURCE_RANGE_KEY_FORMAT = Struct("=IIQ16s")


class SourceRangeKey(NamedTuple):
    """``struct source_range_key``, 32 bytes."""

    prefixlen: int  # __u32
    service: int  # __u32
    ranges: int  # __u64
    address: bytes  # struct address

    def pack(self) -> bytes:
        return SOURCE_RANGE_KEY_FORMAT.pack(self.prefixlen, self.service, self.ranges, exact(self.address, 16))

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2], v[3]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(SOURCE_RANGE_KEY_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, SOURCE_RANGE_KEY_FORMAT.iter_unpack(data))


SOURCE_RANGE_KEY: Final = Codec("struct source_range_key", 32, SourceRangeKey.pack, SourceRangeKey.unpack)


TABLE_HAND_FORMAT = Struct("=QIi")


class TableHand(NamedTuple):
    """``struct table_hand``, 16 bytes."""

    spare: int  # __u64
    word: int  # __u32
    uncounted: int  # __s32

    def pack(self) -> bytes:
        return TABLE_HAND_FORMAT.pack(self.spare, self.word, self.uncounted)

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(cls, [v[0], v[1], v[2]])

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(TABLE_HAND_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, TABLE_HAND_FORMAT.iter_unpack(data))


TABLE_HAND: Final = Codec("struct table_hand", 16, TableHand.pack, TableHand.unpack)


TABLE_HEADER_FORMAT = Struct("=IIIIIIIIIIIIIIII")


class TableHeader(NamedTuple):
    """``struct table_header``, 64 bytes."""

    secret: tuple[int, ...]  # __u32[10]
    sets: int  # __u32
    words: int  # __u32
    stride: int  # __u32
    first_bits: int  # __u32
    first_hand: int  # __u32
    step: int  # __u32

    def pack(self) -> bytes:
        return TABLE_HEADER_FORMAT.pack(
            self.secret[0],
            self.secret[1],
            self.secret[2],
            self.secret[3],
            self.secret[4],
            self.secret[5],
            self.secret[6],
            self.secret[7],
            self.secret[8],
            self.secret[9],
            self.sets,
            self.words,
            self.stride,
            self.first_bits,
            self.first_hand,
            self.step,
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [(v[0], v[1], v[2], v[3], v[4], v[5], v[6], v[7], v[8], v[9]), v[10], v[11], v[12], v[13], v[14], v[15]],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(TABLE_HEADER_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, TABLE_HEADER_FORMAT.iter_unpack(data))


TABLE_HEADER: Final = Codec("struct table_header", 64, TableHeader.pack, TableHeader.unpack)


TABLE_LINE_FORMAT = Struct("=IIIIIIIIIIIIIIII")


class TableLine(NamedTuple):
    """``struct table_line``, 64 bytes."""

    cell: tuple[int, ...]  # __u32[16]

    def pack(self) -> bytes:
        return TABLE_LINE_FORMAT.pack(
            self.cell[0],
            self.cell[1],
            self.cell[2],
            self.cell[3],
            self.cell[4],
            self.cell[5],
            self.cell[6],
            self.cell[7],
            self.cell[8],
            self.cell[9],
            self.cell[10],
            self.cell[11],
            self.cell[12],
            self.cell[13],
            self.cell[14],
            self.cell[15],
        )

    @classmethod
    def of(cls, v: tuple[Any, ...]) -> Self:
        """Build from the values of the flat format."""
        return tuple.__new__(
            cls,
            [(v[0], v[1], v[2], v[3], v[4], v[5], v[6], v[7], v[8], v[9], v[10], v[11], v[12], v[13], v[14], v[15])],
        )

    @classmethod
    def unpack(cls, data: Buffer) -> Self:
        return cls.of(TABLE_LINE_FORMAT.unpack(data))

    @classmethod
    def unpack_each(cls, data: Buffer) -> Iterator[Self]:
        return map(cls.of, TABLE_LINE_FORMAT.iter_unpack(data))


TABLE_LINE: Final = Codec("struct table_line", 64, TableLine.pack, TableLine.unpack)
