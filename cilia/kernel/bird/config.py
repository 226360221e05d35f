"""Generates the configuration file of BIRD, the BGP speaker. No I/O.

The file does not list the advertised prefixes, so it need not change with them. BIRD reads them
from a kernel routing table that the agent fills and that routes no traffic. A route's metric
identifies its *class*: which peers get the route, and with which BGP attributes.

User input must not inject configuration. Object names therefore appear only as hashes, and
addresses are parsed and printed again. BIRD's strings have no escapes, so a password or interface
name that cannot be quoted is rejected.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from hashlib import blake2b
from ipaddress import IPv4Address, ip_address
from math import ceil
from typing import Final, NamedTuple

from cilia.contracts.announcements import Attributes, Peering, PeerOptions
from cilia.kernel.bird.speaker import BASE_CONFIG
from cilia.runtime.net.spans import family_of

KERNEL_TABLE: Final = 3098
SCAN_SECONDS: Final = 5
"""Interval of BIRD's scans, which find the changes that overflowed its netlink socket."""
RECOVERY_SECONDS: Final = 15
"""Time for all peers to reconnect after a graceful restart. Until then, none gets updates."""
DEFAULT_LISTEN_PORT: Final = 10179
"""Port on which BIRD listens if no ``localPort`` is set. BIRD must listen on some port, and this
leaves port 179 free for the host.
"""
STANDBY: Final = (0xFFFF_FFFF, 0xC11A)
"""Start of a large community that marks a standby's route. Its last number is the standby's rank.

Peers get the rank as MED and AS path length instead. The first number is reserved (RFC 7300).
"""
MAX_PREPENDS: Final = 8

RouteClass = tuple[tuple[str, Attributes], ...]
"""Names of peer configs, sorted, each with the attributes that its peers get."""


class Session(NamedTuple):
    """A peering whose addresses are resolved, with the values that only the node knows."""

    peering: Peering
    password: str = ""
    interface: str = ""
    """Interface of a directly connected peer; empty for a peer that is reached by routing."""
    next_hops: tuple[str, ...] = ()
    """Next hops for the IP families in which the session's own address cannot serve as one."""


def is_quotable(text: str) -> bool:
    """Return True if the text can be a string in the configuration, and a TCP MD5 key."""
    return re.fullmatch(r"[ !#-~]{1,80}", text) is not None


def protocol_name(instance: str, peer: str) -> str:
    """Return the name of a session in BIRD."""
    return "peer_" + blake2b(f"{instance}\n{peer}".encode(), digest_size=8).hexdigest()


def render_config(sessions: Sequence[Session], classes: Mapping[int, RouteClass]) -> str:
    """Return the configuration for the sessions and the classes, which are keyed by metric.

    Raises:
        ValueError: An address is not valid, or a text cannot be quoted.
    """
    delay = max((_connect_delay_seconds(each.peering.options) for each in sessions), default=0)
    lines = [BASE_CONFIG, f"graceful restart wait {delay + RECOVERY_SECONDS};"]
    for family in sorted({family for each in sessions for family in each.peering.options.families}):
        source = f"kernel table {KERNEL_TABLE}; learn; scan time {SCAN_SECONDS};"
        lines.append(f"protocol kernel routes{family:d} {{ {source} ipv{family:d} {{ import all; export none; }}; }}")
    if any(each.peering.options.bfd for each in sessions):
        lines.append("protocol bfd { }")
    for session in sessions:
        name = protocol_name(session.peering.instance, session.peering.name)
        lines += (f"filter to_{name} {{", *(f"  {line}" for line in _render_filter(session.peering, classes)), "}")
        body = (*_render_addresses(session), *_render_options(session), *_render_channels(session, f"to_{name}"))
        lines += (f"protocol bgp {name} {{", *(f"  {line};" for line in body), "}")
    return "\n".join(lines) + "\n"


def _address(text: str) -> str:
    return str(ip_address(ip_address(text).packed))  # without a zone, which may hold any text


def _quote(text: str) -> str:
    if not is_quotable(text):
        raise ValueError("a BGP password or interface name has characters that BIRD's configuration cannot contain")
    return f'"{text}"'


def _is_internal(peering: Peering) -> bool:
    return peering.local_asn == peering.peer_asn


def _render_filter(peering: Peering, classes: Mapping[int, RouteClass]) -> Iterator[str]:
    for metric, route_class in sorted(classes.items()):
        if (attributes := dict(route_class).get(peering.peer_config)) is None:
            continue
        steps = ["bgp_origin = ORIGIN_IGP;"]
        for numbers in attributes.communities:
            if numbers[:2] == STANDBY:
                prepends = 0 if _is_internal(peering) else min(numbers[2], MAX_PREPENDS)
                steps += [f"bgp_med = {numbers[2]:d};", *[f"bgp_path.prepend({peering.local_asn:d});"] * prepends]
                continue
            name = "bgp_large_community" if len(numbers) == 3 else "bgp_community"
            steps.append(f"{name}.add(({', '.join(f'{number:d}' for number in numbers)}));")
        if attributes.local_preference >= 0 and _is_internal(peering):
            steps.append(f"bgp_local_pref = {attributes.local_preference:d};")
        yield f"if krt_metric = {metric:d} then {{ {' '.join(steps)} accept; }}"
    yield "reject;"


def _render_addresses(session: Session) -> Iterator[str]:
    peering = session.peering
    local = f"{_address(peering.local_address)} " if peering.local_address else ""
    remote_as = f"as {peering.peer_asn:d}" if peering.peer_asn else "external"
    yield f"router id {IPv4Address(peering.router_id)}"
    yield f"local {local}port {peering.local_port or DEFAULT_LISTEN_PORT:d} as {peering.local_asn:d}"
    yield f"neighbor {_address(peering.address)} port {peering.options.port:d} {remote_as}"
    if session.interface:
        yield f"interface {_quote(session.interface)}"
        yield "direct"
    else:
        yield f"multihop {255 if _is_internal(peering) else peering.options.multihop:d}"


def _render_options(session: Session) -> Iterator[str]:
    options = session.peering.options
    yield f"hold time {options.hold_seconds:d}"
    yield f"keepalive time {options.keepalive_seconds:d}"
    yield f"connect retry time {options.connect_retry_seconds:d}"
    yield f"connect delay time {_connect_delay_seconds(options)}"
    yield "error wait time 1, 16"  # the default is 1 to 5 minutes
    yield "interpret communities off"  # no-export is meant for the peer
    yield "long lived graceful restart off"
    yield f"graceful restart {'on' if options.restart_seconds else 'off'}"
    if options.restart_seconds:
        yield f"graceful restart time {options.restart_seconds:d}"
    if session.password:
        yield f"password {_quote(session.password)}"
    if options.bfd:
        yield f"bfd {{ interval {options.bfd.interval_ms:d} ms; multiplier {options.bfd.multiplier:d}; }}"


def _connect_delay_seconds(options: PeerOptions) -> int:
    """Return the wait before a connection attempt, which BIRD shortens by up to a quarter.

    After a graceful restart, the peer's old BFD session must expire first. If it expired after
    the new BGP session is up, the peer would close that one and drop its routes.
    """
    if not (options.bfd and options.restart_seconds):
        return 1
    return 1 + min(ceil(options.bfd.interval_ms * options.bfd.multiplier / 750), options.restart_seconds // 2)


def _render_channels(session: Session, export_filter: str) -> Iterator[str]:
    for family in session.peering.options.families:
        given = (f" next hop address {_address(each)};" for each in session.next_hops if family_of(each) == family)
        next_hop = "next hop self;" + next(given, "")
        yield f"ipv{family:d} {{ import none; export filter {export_filter}; {next_hop} }}"
