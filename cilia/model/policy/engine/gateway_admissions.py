"""Lets a pod connect to a gateway because it may reach one of the gateway's backends.

The policy component stores a gateway's *admissions* once the gateway checks the requests of their
pods. The engine gets them as a policy that isolates no pod, so an Admin Deny or an ``egressDeny``
of the gateway still holds.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from cilia.contracts.gateway_denials import admission_key
from cilia.model.policy.engine.gateways import select_replicas
from cilia.model.policy.engine.rules import Operator, Policy, PortRange, Requirement, Rule, Selector, Spec

RULE_PATH: Final = "(a rule allows one of its backends)"
_OPPOSITES: Final = {
    Operator.IN: Operator.NOT_IN,
    Operator.NOT_IN: Operator.IN,
    Operator.EXISTS: Operator.ABSENT,
    Operator.ABSENT: Operator.EXISTS,
}
_Record = list[tuple[tuple[Requirement, ...], list[tuple[int, int]]]]


class Admission(NamedTuple):
    """The pods that meet some requirements may connect to one port of a gateway."""

    subject: tuple[Requirement, ...]
    protocol: int
    port: int


def admitting_policy(gateway: str, admissions: Iterable[Admission]) -> Policy:
    """Return the policy for a gateway's admissions."""
    peers, specs = (select_replicas(gateway),), list[Spec]()
    for subject, ports in _by_subject(admissions):
        rule = Rule(True, False, peers, tuple(PortRange(protocol, port, port) for protocol, port in ports), RULE_PATH)
        specs.append(Spec(Selector(subject), (rule,), isolates_ingress=False, isolates_egress=False))
    return Policy(admission_key(gateway), tuple(specs))


def admissions_in(policy: Policy) -> frozenset[Admission]:
    """Return the admissions from which :func:`admitting_policy` has made a policy."""
    return frozenset(
        Admission(spec.subject.requirements, each.protocol, each.first)
        for spec in policy.specs
        for each in spec.rules[0].ports or ()
        if isinstance(each, PortRange)
    )


def encode_admissions(admissions: Iterable[Admission]) -> bytes:
    """Return the etcd record for some admissions."""
    return msgspec.json.encode(_by_subject(admissions))


def decode_admissions(record: bytes) -> list[Admission]:
    """Read an etcd record. Raises msgspec.DecodeError."""
    return [Admission(subject, *each) for subject, ports in msgspec.json.decode(record, type=_Record) for each in ports]


def _by_subject(admissions: Iterable[Admission]) -> _Record:
    ports = defaultdict[tuple[Requirement, ...], list[tuple[int, int]]](list)
    for subject, protocol, port in admissions:
        ports[subject].append((protocol, port))
    return [(subject, sorted(ports[subject])) for subject in sorted(ports, key=repr)]


def subtract(subject: Selector, other: Selector) -> Iterator[Selector]:
    """Yield selectors that together match the pods of ``subject`` that ``other`` does not."""
    for each in other.requirements:
        if each not in subject.requirements:
            opposite = replace(each, operator=_OPPOSITES[each.operator])
            yield replace(subject, requirements=(*subject.requirements, opposite))
