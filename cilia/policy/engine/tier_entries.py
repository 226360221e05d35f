"""Stores the outcomes of a direction with tiers as entries (``enum tier_bits``, bpf/maps/policy.h).

Such entries are finished: the longest match decides, and a peer's entry always outranks that for
any peer. A peer therefore has entries only where its outcome differs.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.abi.enums import TierBits
from cilia.contracts.tables import DOMAIN_NAMES_PROTOCOL, PolicyEntry
from cilia.policy.engine.mapstate import AUDITED_DEFAULT, Entries, Match, broader_matches

_NAMES_SHIFT: Final = 8


class Outcome(NamedTuple):
    """What happens to a peer's flows on some ports."""

    entry: PolicyEntry
    bits: int = 0
    """``UNMARKED`` and ``BY_RULE``."""
    accepted_names: PolicyEntry | None = None
    """The ``domainNames`` that come before ``entry``."""


NO_MATCH: Final = Outcome(PolicyEntry(deny=True, precedence=AUDITED_DEFAULT), TierBits.UNMARKED)
Outcomes = Mapping[Match, Outcome]
Cells = Mapping[Match, tuple[Match, ...]]
"""Matches from broad to narrow. Each has those that contain it, from itself to the broadest."""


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
    for match, (entry, bits, names) in outcomes.items():
        precedence = rank | bits | numbers[names] << _NAMES_SHIFT | entry.precedence & 0xFF
        entries[match] = replace(entry, precedence=int(precedence))
    return entries


def decode_entry(entry: PolicyEntry) -> tuple[PolicyEntry, int]:
    """Return an entry with an ordinary precedence, and its tier bits; 0 without tiers."""
    if entry.precedence & TierBits.MASK != TierBits.ENTRY:
        return entry, 0
    return replace(entry, precedence=entry.precedence | AUDITED_DEFAULT), entry.precedence


def name_list_of(bits: int) -> int:
    """Return the number of the list of ``domainNames`` in some tier bits; 0 for none."""
    return int(bits & TierBits.NAMES) >> _NAMES_SHIFT
