"""Checks a change of egress gateway policies against the cluster. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from cilia.contracts.announcements import selects
from cilia.contracts.egress import MAX_GROUP_NODES, MAX_GROUPS, MAX_PREFIXES, EgressPolicy, EgressPolicySpec
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.labels import DEFAULT_SOURCE, Label
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import ServiceObject
from cilia.model.allocation.errors import BadObject, NoCapacity, ValueTaken
from cilia.model.label_filter import read_label_filter
from cilia.runtime.concurrency.time_slice import Steps
from services.loadbalancer.egress.conditions import SETTING, describe_disabled
from services.loadbalancer.egress.derivation import KEY_PREFIX, EgressTables, egress_spec

_FILTER: Final = read_label_filter(())


def require_enabled(tables: EgressTables, keys: Iterable[str]) -> None:
    """Raise BadObject if a change writes an egress gateway policy while the feature is off."""
    for key in () if tables.is_enabled else keys:
        if key.startswith(KEY_PREFIX):
            reason = f"needs the setting {SETTING} in the loadbalancer component and in all agents"
            raise BadObject(key, "kind", EgressPolicySpec.kind, reason)


def admit_egress(tables: EgressTables, desired: Mapping[str, ServiceObject | None]) -> Steps[tuple[str, ...]]:
    """Return the warnings about the policies of a change.

    Raises:
        BadObject: The policies exceed a limit, or two groups have the same ID.
    """
    written = {key: spec.policy for key, each in desired.items() if (spec := egress_spec(each))}
    if not written:
        return ()
    kept = [each for name, each in tables.parsed.items() if KEY_PREFIX + name not in desired]
    owners = {group.id: each.name for each in kept for group in each.groups}
    prefixes = sum(len(each.destinations) + len(each.excluded) for each in kept)
    warnings = [describe_disabled(tables.disabled_nodes)]
    for key, policy in written.items():
        for group in policy.groups:
            if (owner := owners.setdefault(group.id, policy.name)) != policy.name:
                raise ValueTaken(key, "metadata.name", policy.name, f"has the same hash as {owner}; use another name")
        prefixes += len(policy.destinations) + len(policy.excluded)
        for field, noun, count, most in (
            ("spec.egressGateways", "gateway entries", len(owners), MAX_GROUPS),
            ("spec.destinationCIDRs", "CIDRs", prefixes, MAX_PREFIXES),
        ):
            if count > most:
                raise NoCapacity(key, field, count, f"{noun} would be stored; the limit for all policies is {most:,}")
        for text in _find_warnings(tables, policy):
            warnings.append(text and f"{display_key(key)}: {text}")
            yield
    return tuple(filter(None, warnings))


def _find_warnings(tables: EgressTables, policy: EgressPolicy) -> Iterator[str]:
    """Yield warnings. An empty string follows each pass over the nodes."""
    selectors = dict.fromkeys(group.node_selector for group in policy.groups)
    effect = "the selected packets are dropped" if len(selectors) == 1 else "that entry has no gateway"
    for selector in selectors:
        count = sum(selects(selector, row.labels) for row in tables.node_rows.values())
        if not count:
            yield f"no node matches {selector!r}, so {effect}"
        elif count > MAX_GROUP_NODES:
            yield f"{count:,} nodes match {selector!r}; only the first {MAX_GROUP_NODES} by name are gateways"
        yield ""
    yield from describe_filtered_labels(policy)


def describe_filtered_labels(policy: EgressPolicy) -> Iterator[str]:
    """Yield a warning if a policy selects pods by a label that identities lack."""
    terms = (term for each in policy.selectors if each.pods for term in LabelSelector.parse(each.pods).terms)
    labels = frozenset(Label(DEFAULT_SOURCE, term.key, "") for term in terms)
    if dropped := labels - _FILTER.identity_labels(labels):
        yield f"spec.selectors uses the label {min(dropped).key}, which identities do not include by default"
