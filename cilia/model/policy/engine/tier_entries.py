"""Stores the outcomes of a direction with tiers as entries (``enum tier_bits``, bpf/maps/policy.h).

Such entries are finished: the longest match decides, and a peer's entry always outranks that for
any peer. A peer therefore has entries only where its outcome differs.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.abi.enums import FamilyRule, TierBits
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.tables import DNS_PROTOCOLS, DOMAIN_NAMES_PROTOCOL, NAMES_SHIFT, PolicyEntry, family_port_of
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.engine.mapstate import (
    AUDITED_DEFAULT,
    AUTH_FAILS,
    DENY,
    NEEDS_AUTH,
    Entries,
    Match,
    broader_matches,
)

FAMILY_PROTOCOL: Final = FamilyRule.PROTOCOL.value
RESOLVER_MARK: Final = Match(True, DNS_PROTOCOLS[IpProtocol.TCP], DNS_PORT, 0)
"""A server with this entry teaches ``domainNames`` (bpf/maps/dns_pattern.h)."""


class Outcome(NamedTuple):
    """What happens to a peer's flows on some ports."""

    entry: PolicyEntry
    bits: int = 0
    """``UNMARKED`` and ``BY_RULE``."""
    accepted_names: PolicyEntry | None = None
    """The ``domainNames`` that come before ``entry``."""
    laxer: tuple[int, PolicyEntry, int] | None = None
    """An IP version that has another outcome, with that outcome's entry and bits."""


NO_MATCH: Final = Outcome(PolicyEntry(deny=True, precedence=AUDITED_DEFAULT), TierBits.UNMARKED)
Outcomes = Mapping[Match, Outcome]
Cells = Mapping[Match, tuple[Match, ...]]
"""Matches from broad to narrow. Each has those that contain it, from itself to the broadest."""


def join_families(ipv4: Outcome, ipv6: Outcome) -> Outcome:
    """Return the outcome of a peer with addresses in both families. Names never apply to it."""
    if (ipv4.entry, ipv4.bits) == (ipv6.entry, ipv6.bits):
        return ipv4
    stricter, version, laxer = (
        (ipv4, 6, ipv6) if _strictness(ipv4.entry) >= _strictness(ipv6.entry) else (ipv6, 4, ipv4)
    )
    return Outcome(stricter.entry, stricter.bits, laxer=(version, laxer.entry, laxer.bits))


def _strictness(entry: PolicyEntry) -> tuple[bool, ...]:
    is_final = entry.precedence in (DENY, AUTH_FAILS)
    return entry.deny and not entry.audit, entry.deny, is_final == entry.deny, entry.precedence not in NEEDS_AUTH


def nest(matches: Iterable[Match]) -> Cells:
    """Order some matches, and find those that contain each."""
    ordered = dict.fromkeys(sorted(set(matches), key=lambda each: (each.protocol, each.bits, each)))
    shapes = {(each.protocol, each.bits) for each in ordered}
    return {each: (each, *filter(ordered.__contains__, broader_matches(each, shapes))) for each in ordered}


def omit_implied(outcomes: Outcomes, cells: Cells, any_peer: Outcomes) -> Outcomes:
    """Leave out the outcomes that a lookup would find anyway."""
    kept: dict[Match, Outcome] = {}
    for match, covering in cells.items():
        found = (some[each] for some in (kept, any_peer) for each in covering if each in some)
        if outcomes[match] != next(found, NO_MATCH):
            kept[match] = outcomes[match]
    return kept


def encode_outcomes(outcomes: Outcomes, any_peer: Outcomes | None = None) -> Entries:
    """Return a peer's entries and lists of names or, without ``any_peer``, those for any peer."""
    common = dict.fromkeys(each.accepted_names for each in (any_peer or {}).values())
    lists = dict.fromkeys((None, *common, *(each.accepted_names for each in outcomes.values())))
    numbers = {names: number for number, names in enumerate(lists)}
    entries = {
        Match(True, DOMAIN_NAMES_PROTOCOL, number, 0): names
        for names, number in numbers.items()
        if names and names not in common
    }
    rank = TierBits.ENTRY | (0 if any_peer is None else TierBits.PEER)
    others: dict[object, int] = {}
    for match, (entry, bits, names, laxer) in outcomes.items():
        link = numbers[names] << NAMES_SHIFT
        if laxer:
            version, other, other_bits = laxer
            link = TierBits.BY_FAMILY | others.setdefault(laxer, len(others) + 1) << NAMES_SHIFT
            entries[Match(True, FAMILY_PROTOCOL, family_port_of(link, version), 0)] = _with_bits(
                other, rank | other_bits
            )
        entries[match] = _with_bits(entry, rank | bits | link)
    return entries


def _with_bits(entry: PolicyEntry, bits: int) -> PolicyEntry:
    return replace(entry, precedence=int(bits | entry.precedence & 0xFF))


def decode_entry(entry: PolicyEntry) -> tuple[PolicyEntry, int]:
    """Return an entry with an ordinary precedence, and its tier bits; 0 without tiers."""
    if entry.precedence & TierBits.MASK != TierBits.ENTRY:
        return entry, 0
    return replace(entry, precedence=entry.precedence | AUDITED_DEFAULT), entry.precedence


def name_list_of(bits: int) -> int:
    """Return the number of the list of ``domainNames`` in some tier bits; 0 for none."""
    return 0 if bits & TierBits.BY_FAMILY else int(bits & TierBits.NAMES) >> NAMES_SHIFT
