"""Parses stored policies for the policy engine, and lists the CIDRs and Services that they use."""

import logging
from collections.abc import Callable

from cilia.contracts.node_addresses import Criterion, CriterionKind
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.events import ModeSet, PolicyPut
from cilia.model.policy.engine.node_criteria import criteria_of
from cilia.model.policy.engine.rules import Policy, ServiceReference
from cilia.model.policy.language.enforcement import SHADOW
from cilia.model.policy.language.parse import NP, ParsedPolicy
from cilia.model.policy.stored.recovery import load_policy

log = logging.getLogger(__name__)


def put_policy(key: str, row: PolicyObject, read: Callable[[PolicyObject], ParsedPolicy]) -> PolicyPut | ModeSet:
    """Return the event that applies a stored policy to the engine."""
    parsed = load_policy(row, read)
    if parsed.problem:
        log.error("failed to read stored policy %s, so it fails closed: %s", key, parsed.problem)
    if parsed.enforcement is not None:
        return parsed.enforcement.event
    return PolicyPut(parsed.policy)


def unreadable_row(key: str) -> PolicyObject:
    """Return the row for a value that cannot be decoded: it has a key, but no document."""
    kind, namespace, name = (*key.split("/", 2), "", "")[:3]
    return PolicyObject(kind, namespace, name, "")


def prefixes_of(policy: Policy) -> tuple[str, ...]:
    """Return the prefixes that need an identity while a policy is enforced.

    A /0 prefix needs none, because it has the identity ``world``.
    """
    if policy.shadow:
        return ()
    return tuple(sorted(str(prefix) for prefix in policy.prefixes if prefix.prefixlen))


def stored_prefixes(row: PolicyObject) -> tuple[str, ...]:
    """Return the prefixes of a stored policy that need an identity."""
    if not _may_omit_prefixes(row):
        return row.prefixes
    return tuple(sorted({*row.prefixes, *prefixes_of(load_policy(row).policy)}))


def _may_omit_prefixes(row: PolicyObject) -> bool:
    """A release that did not enforce DNS rules did not list the prefixes of their servers."""
    return '"rules"' in row.document and "CIDR" in row.document


def has_unlisted_criteria(row: PolicyObject) -> bool:
    """Return True if a row must be parsed to find the criteria by which it distinguishes nodes.

    A row lists its prefixes, unless their length is 0 or it is a shadow policy.
    """
    hints = ('Nodes"', '"nodes"', '"networks"', '"node:', "/0", SHADOW)
    return _may_omit_prefixes(row) or any(text in row.document for text in hints)


def node_criteria_of(row: PolicyObject) -> set[Criterion]:
    """Return the criteria by which a stored policy distinguishes nodes."""
    kind = CriterionKind.BLOCK if row.kind == NP else CriterionKind.CIDR
    found = {Criterion(kind, prefix) for prefix in row.prefixes}
    if has_unlisted_criteria(row):
        found.update(criteria_of(load_policy(row).policy))
    return found


def may_name_services(row: PolicyObject | None) -> bool:
    """Return True if a row may contain ``toServices``, without parsing it."""
    return row is not None and '"toServices"' in row.document


def services_of(row: PolicyObject | None) -> frozenset[ServiceReference]:
    """Return a row's ``toServices`` references. The row is parsed only if it may have any."""
    if row is None or not may_name_services(row):
        return frozenset()
    return load_policy(row).policy.services
