"""Stored policies as events of the engine."""

import logging
from collections.abc import Callable

from cilia.contracts.tables import PolicyObject
from cilia.policy.engine.events import ModeSet, PolicyPut
from cilia.policy.engine.rules import Policy, ServiceReference
from cilia.policy.errors import BadPolicy
from cilia.policy.language.parse import ParsedPolicy, decode_object

log = logging.getLogger(__name__)


def put_policy(key: str, row: PolicyObject, read: Callable[[PolicyObject], ParsedPolicy]) -> PolicyPut | ModeSet:
    """Return the event that puts a row in force."""
    try:
        parsed = read(row)
    except BadPolicy as error:  # another version accepted it: no rule of ours, so nothing opens
        log.error("policy %s can't be enforced: %s", key, error)
        return PolicyPut(Policy(key, ()))
    if parsed.enforcement is not None:
        return parsed.enforcement.event
    return PolicyPut(parsed.policy)


def may_name_services(row: PolicyObject | None) -> bool:
    """Tell, without parsing it, whether a row may refer to services."""
    return row is not None and '"toServices"' in row.document


def services_of(row: PolicyObject | None) -> frozenset[ServiceReference]:
    """Return the references to services of a row; only one that may have some is parsed."""
    if row is None or not may_name_services(row):
        return frozenset()
    try:
        return decode_object(row).policy.services
    except BadPolicy:  # it is not in force
        return frozenset()
