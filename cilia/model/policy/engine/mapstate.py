"""Converts policy rules into entries of the BPF policy map, and omits overridden entries.

An entry allows or denies traffic by direction, protocol and port range (a :class:`Match`). Matches
never overlap partly: if two overlap, the *broader* match contains the narrower match.

The data plane does two lookups for a packet: among the entries for the peer's identity, and among
the entries that apply to all peers. Each lookup returns only its most specific match. Of these two
results, the entry with the higher precedence decides the verdict.

For example, a lookup would find "allow TCP port 80" and miss "deny all TCP", although the deny must
win. This module therefore omits an entry if a broader entry has higher precedence. If both have the
same precedence, the narrower entry is redundant (as in Cilium's pkg/policy/mapstate.go).
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import chain, product
from typing import Final, NamedTuple

from msgspec import structs

from cilia.abi.enums import PolicyPrecedence
from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.tables import DNS_PROTOCOLS, PROXY_PROTOCOL, PolicyEntry
from cilia.model.policy.engine.peer_hash import hash_peers
from cilia.model.policy.engine.port_ranges import PORT_BITS, split_range
from cilia.model.policy.engine.rules import Authentication, NamedPort, PortRange, Ports, Rule
from cilia.model.policy.engine.selectors import ContainerPort

ANY_PEER: Final = Identity(0)
DENY: Final = PolicyPrecedence.DENY.value
AUDITED_DENY: Final = PolicyPrecedence.AUDITED_DENY.value
ALLOW: Final = PolicyPrecedence.ALLOW.value
AUDITED_DEFAULT: Final = PolicyPrecedence.AUDITED_DEFAULT.value
"""Precedence values. Bits 31..8 hold level 0. In the low byte, 255 is a denial, 254 an audited
denial, 1 a plain allow and 0 an audited default deny. The values between leave space for redirects
(Cilium's pkg/policy/types/entry.go).
"""
AUDITED_AUTH: Final = PolicyPrecedence.AUDITED_AUTH.value
LOW_AUDITED_DENY: Final = PolicyPrecedence.LOW_AUDITED_DENY.value
AUTH: Final = PolicyPrecedence.AUTH.value
AUTH_AUDITED_DENY: Final = PolicyPrecedence.AUTH_AUDITED_DENY.value
AUTH_FAILS: Final = PolicyPrecedence.AUTH_FAILS.value
NEEDS_AUTH: Final = (AUDITED_AUTH, AUTH, AUTH_AUDITED_DENY)
"""Precedences of the entries that deny only unauthenticated peers (bpf/maps/policy.h)."""
_AUDITED: Final = (AUDITED_DENY, AUDITED_DEFAULT, AUDITED_AUTH, LOW_AUDITED_DENY)
_REAL_PROTOCOLS: Final[dict[int, int]] = {pseudo: real for real, pseudo in DNS_PROTOCOLS.items()}
_REAL_PROTOCOLS[PROXY_PROTOCOL] = IpProtocol.TCP.value


class Match(NamedTuple):
    """A policy map key without the peer: direction, protocol, port and port prefix length."""

    egress: bool
    protocol: int
    port: int
    bits: int


class RuleEntry(NamedTuple):
    """An entry that one rule produces, before it is merged with those of other rules.

    Traffic that only a policy in audit mode denies is forwarded and reported. Such audited denials
    rank above allows and below enforced denials, and exist only where traffic is allowed
    (``limit_audited_denials``). An audited policy's default deny is a catch-all entry with the
    lowest precedence. An entry that requires authentication ranks above allows and audited denials,
    so neither can remove that requirement.

    If two entries have the same match, the higher precedence wins, and then the smaller policy key.
    """

    match: Match
    precedence: int
    policy: str
    cookie: int
    names: tuple[str, ...] = ()
    """Patterns of ``toFQDNs`` or of a DNS rule; see cilia/model/policy/engine/names.py."""
    layer7: Layer7Rule | None = None
    """See cilia/model/policy/engine/layer7.py."""


Entries = dict[Match, PolicyEntry]
NameLookup = Callable[[NamedPort], Collection[int]]
"""Returns the numbers of a named port. There can be several if pods define it differently."""

MIN_ENTRIES_TO_JOIN: Final = 8
"""Minimum number of entries for which adjacent ports are joined."""

NO_ENTRIES: Final[Entries] = {}


def lookup_in(ports: frozenset[ContainerPort]) -> NameLookup:
    """Return a lookup among the ports of one identity."""

    def lookup(name: NamedPort) -> Collection[int]:
        return {item.port for item in ports if item.name == name.name and item.protocol == name.protocol}

    return lookup


def expand_rule(
    rule: Rule, policy: str, cookie: int, lookup: NameLookup, *, audit: bool = False
) -> Iterator[RuleEntry]:
    """Yield the entries that a rule gives each of its peers. Set ``audit`` for an audited
    policy.
    """
    precedence = ALLOW
    if rule.deny:
        enforced = AUTH_FAILS if rule.authentication is Authentication.ALWAYS_FAIL else DENY
        precedence = AUDITED_DENY if audit else enforced
    elif rule.requires_authentication:
        precedence = AUDITED_AUTH if audit else AUTH
    if rule.layer7 is not None:
        for each in rule.ports or ():
            peers = rule.layer7.peers or hash_peers(rule, each.name if isinstance(each, NamedPort) else "")
            layer7 = structs.replace(rule.layer7, cookie=cookie, peers=peers, fqdns=tuple(sorted(rule.fqdns)))
            for _, port, bits in _expand_ports((each,), lookup, deny=False):
                yield RuleEntry(Match(rule.egress, PROXY_PROTOCOL, port, bits), precedence, policy, cookie, (), layer7)
        return
    for protocol, port, bits in _expand_ports(rule.ports, lookup, deny=rule.deny):
        match = Match(rule.egress, DNS_PROTOCOLS[protocol] if rule.dns else protocol, port, bits)
        yield RuleEntry(match, precedence, policy, cookie, rule.dns or rule.fqdns)


def _expand_ports(ports: Ports | None, lookup: NameLookup, *, deny: bool) -> Iterator[tuple[int, int, int]]:
    if ports is None:
        yield 0, 0, 0
        return
    for port in ports:
        if isinstance(port, PortRange):
            yield from ((port.protocol, first, bits) for first, bits in split_range(port.first, port.last))
            continue
        numbers = lookup(port)
        if deny or len(numbers) == 1:  # an ambiguous name opens nothing
            yield from ((port.protocol, number, PORT_BITS) for number in numbers)


def limit_audited_denials(
    own: Collection[RuleEntry], any_peer: Collection[RuleEntry] = (), *, has_auth: bool = False
) -> Iterator[RuleEntry]:
    """Limit the audited denials among one peer's rule entries to traffic that is allowed.

    An audited entry forwards its traffic. Where no rule allows that traffic, the entry would
    therefore lift the default deny of other policies.

    Args:
        own: The peer's rule entries.
        any_peer: The rule entries for any peer, which also apply to this peer.
        has_auth: Some rule of the subject is about authentication.
    """
    own_denials, any_peer_denials = (
        [each for each in some if each.precedence == AUDITED_DENY] for some in (own, any_peer)
    )
    own_allows, any_peer_allows = ([each for each in some if each.precedence <= AUTH] for some in (own, any_peer))
    yield from (rule_entry for rule_entry in own if rule_entry.precedence != AUDITED_DENY)
    pairs = chain(
        product(own_denials, own_allows), product(own_denials, any_peer_allows), product(any_peer_denials, own_allows)
    )
    plain = LOW_AUDITED_DENY if has_auth else AUDITED_DENY
    for denial, allow in pairs:
        match = intersect(denial.match, allow.match)
        if match is not None:
            yield denial._replace(match=match, precedence=AUTH_AUDITED_DENY if allow.precedence == AUTH else plain)


def with_real_protocol(match: Match) -> Match:
    """Return a match with the IP protocol that a DNS or HTTP rule's pseudo-protocol stands for."""
    return match._replace(protocol=_REAL_PROTOCOLS.get(match.protocol, match.protocol))


def intersect(one: Match, other: Match) -> Match | None:
    """Return the intersection of two matches, or None if they are disjoint."""
    if one.egress != other.egress:
        return None
    if not one.protocol or not other.protocol:
        return other if not one.protocol else one
    broad, narrow = sorted((one, other), key=lambda match: match.bits)
    if one.protocol != other.protocol or (broad.port ^ narrow.port) >> (PORT_BITS - broad.bits):
        return None
    return narrow


def merge_rule_entries(
    rule_entries: Iterable[RuleEntry], below: Mapping[Match, PolicyEntry] = NO_ENTRIES, *, audited: bool = False
) -> Entries:
    """Return the entries that one peer needs.

    Args:
        rule_entries: The peer's entries from all rules, in any order.
        below: The merged entries for any peer. A rule entry that they cover is omitted.
        audited: Denied traffic is forwarded and reported.
    """
    best: dict[Match, RuleEntry] = {}
    for rule_entry in rule_entries:
        other = best.get(rule_entry.match)
        if other is None or (-rule_entry.precedence, rule_entry.policy) < (-other.precedence, other.policy):
            best[rule_entry.match] = rule_entry
    shapes = {(match.protocol, match.bits) for state in (best, below) for match in state}
    entries = {
        match: _map_entry(rule_entry, audited=audited)
        for match, rule_entry in best.items()
        if not _is_covered(rule_entry, best, below, shapes)
    }
    return join_ports(entries) if len(entries) >= MIN_ENTRIES_TO_JOIN else entries


def join_ports(entries: Entries) -> Entries:
    """Join adjacent ports into prefixes, if that at least halves the entries. No verdict changes.

    Two halves of a prefix are joined if they have the same entry. That replaces any entry of the
    prefix itself, which both halves overruled anyway. A smaller saving is not worthwhile, because
    each further prefix length costs one more lookup for the first packet of a flow.
    """
    joined = dict(entries)
    for bits in range(PORT_BITS, 0, -1):
        lower = [match for match in joined if match.bits == bits and not match.port >> (PORT_BITS - bits) & 1]
        for match in lower:
            upper = match._replace(port=match.port | 1 << (PORT_BITS - bits))
            if joined.get(upper) == joined[match]:
                joined[match._replace(bits=bits - 1)] = joined.pop(match)
                del joined[upper]
    return joined if 2 * len(joined) <= len(entries) else entries


def _map_entry(rule_entry: RuleEntry, *, audited: bool) -> PolicyEntry:
    is_audited = rule_entry.precedence in _AUDITED
    deny = rule_entry.precedence != ALLOW
    return PolicyEntry(deny, rule_entry.precedence, rule_entry.cookie, is_audited or (audited and deny))


def _is_covered(
    rule_entry: RuleEntry,
    own: Mapping[Match, RuleEntry],
    below: Mapping[Match, PolicyEntry],
    shapes: Collection[tuple[int, int]],
) -> bool:
    same = below.get(rule_entry.match)
    if same is not None and same.precedence >= rule_entry.precedence:
        return True
    if len(shapes) == 1:  # the common case: no match is broader than another
        return False
    for match in broader_matches(rule_entry.match, shapes):
        above: RuleEntry | PolicyEntry | None
        for above in (own.get(match), below.get(match)):
            if above is not None and above.precedence >= rule_entry.precedence:
                return True
    return False


def broader_matches(match: Match, shapes: Collection[tuple[int, int]] | None = None) -> Iterator[Match]:
    """Yield the strictly broader matches, from narrow to broad; at most 17.

    Args:
        shapes: If set, yield port prefixes only for these (protocol, bits) pairs.
    """
    egress, protocol, port, bits = match
    if not protocol:
        return
    for shorter in range(bits - 1, -1, -1):
        if shapes is None or (protocol, shorter) in shapes:
            yield Match(egress, protocol, port & ~(0xFFFF >> shorter), shorter)
    yield Match(egress, 0, 0, 0)
