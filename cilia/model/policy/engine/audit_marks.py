"""Reports an audited deny rule on flows that only a DNS, ``toFQDNs`` or HTTP rule allows.

An ordinary audited denial forwards all its traffic, so it would lift the limits of those rules. A
*mark* has the precedence of a default deny instead. It therefore decides nothing, but the data
plane reports the flows that pass in spite of it (``enum default_deny``, bpf/lib/lookup/policy.h).
"""

from collections.abc import Collection, Iterator
from itertools import chain, product

from msgspec.structs import replace

from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.engine.mapstate import (
    AUDITED_DEFAULT,
    AUDITED_DENY,
    AUTH,
    LOW_AUDITED_DENY,
    Entries,
    Match,
    RuleEntry,
    intersect,
    with_real_protocol,
)


def find_marks(own: Collection[RuleEntry], any_peer: Collection[RuleEntry]) -> Iterator[RuleEntry]:
    """Yield a peer's marks for a direction with an enforced default deny.

    The entry of an HTTP rule reports an audited denial itself, unless it requires authentication.
    """
    own_denials, any_denials = ([each for each in some if each.precedence == AUDITED_DENY] for some in (own, any_peer))
    own_rules, any_rules = (
        {with_real_protocol(each.match) for each in some if each.names or (each.layer7 and each.precedence == AUTH)}
        for some in (own, any_peer)
    )
    for denial, allowed in chain(product(own_denials, own_rules | any_rules), product(any_denials, own_rules)):
        if match := intersect(denial.match, allowed):
            yield denial._replace(match=match, precedence=AUDITED_DEFAULT)


def enforce_default_deny(entries: Entries, directions: Collection[bool]) -> Entries:
    """Make the marks of some directions drop the flows that no rule allows. True means egress."""
    return {
        match: replace(entry, audit=False)
        if entry.precedence == AUDITED_DEFAULT and match.egress in directions
        else entry
        for match, entry in entries.items()
    }


def split_catch_all_marks(any_peer: Entries, directions: Collection[bool]) -> Entries:
    """Return the replacements for a mark on all traffic, which would look like an audited default.

    Only TCP needs a mark, because these directions have HTTP rules and no enforced default deny.
    """
    found = Entries()
    for egress in directions:
        everything, tcp = Match(egress, 0, 0, 0), Match(egress, IpProtocol.TCP.value, 0, 0)
        if (mark := any_peer.get(everything)) and mark.precedence == AUDITED_DEFAULT and mark.audit:
            found |= {everything: replace(mark, precedence=LOW_AUDITED_DENY), tcp: any_peer.get(tcp, mark)}
    return found
