"""Finds the directions in which a change of policies may grant or withdraw permissions.

The result comes from the rules alone, so it costs no more in a large cluster. It may list too much.
"""

from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field, replace

from cilia.model.policy.engine.rules import Authentication, Rule, Selector, Spec

_Part = tuple[Selector, Rule]
"""A rule with the selector of its subjects."""


@dataclass(slots=True)
class Shift:
    """What a change does to pods' permissions. A direction is True for egress.

    Attributes:
        grants: The selectors of the subjects that may gain a permission, with its direction.
        withdrawals: The directions in which some subject may lose a permission.
    """

    grants: set[tuple[Selector, bool]] = field(default_factory=set)
    withdrawals: set[bool] = field(default_factory=set)

    def add_unknown(self, subject: Selector, directions: Iterable[bool] = (False, True)) -> None:
        """Record that some subjects may both gain and lose permissions."""
        for egress in directions:
            self.grants.add((subject, egress))
            self.withdrawals.add(egress)

    def add_change(self, old: Iterable[Spec], new: Iterable[Spec]) -> None:
        """Record the replacement of one policy's specs."""
        before, after = [each.enforced for each in old], [each.enforced for each in new]
        for egress in (False, True):
            if _tiered(before, egress) != _tiered(after, egress):
                for spec in (*before, *after):
                    self.add_unknown(spec.subject, [egress])
            isolated, isolating = ({each.subject for each in some if each.isolates(egress)} for some in (before, after))
            self.grants.update((each, egress) for each in isolated - isolating)
            self.withdrawals.update([egress] if isolating - isolated else ())
        was, now = _parts(before), _parts(after)
        self._add_rules(_uncovered(now - was, was - now), are_added=True)
        self._add_rules(_uncovered(was - now, now - was), are_added=False)

    def _add_rules(self, parts: Iterable[_Part], *, are_added: bool) -> None:
        for subject, rule in parts:
            if rule.authentication is not Authentication.DISABLED or rule.layer7:
                self.add_unknown(subject, [rule.egress])
            elif rule.deny == are_added:
                self.withdrawals.add(rule.egress)
            else:
                self.grants.add((subject, rule.egress))


def _tiered(specs: Iterable[Spec], egress: bool) -> list[object]:
    """Return the rules whose order matters, with all that decides that order."""
    tiered = (spec for spec in specs if spec.tier)
    return [
        (spec.subject, spec.tier, spec.priority, each)
        for spec in tiered
        for each in spec.rules
        if each.egress == egress
    ]


def _parts(specs: Iterable[Spec]) -> set[_Part]:
    """Return the rules without a tier that have any peer. ``toFQDNs`` selects no pod."""
    return {(spec.subject, each) for spec in specs if not spec.tier for each in spec.rules if each.peers != ()}


def _uncovered(parts: Set[_Part], others: Set[_Part]) -> Iterator[_Part]:
    """Yield the rules that have a peer and port that the same kind of rule in ``others`` lacks."""
    ports: dict[object, set[object]] = {}
    for subject, rule in others if parts else ():
        for key in _by_peer(subject, rule):
            ports.setdefault(key, set()).update(rule.ports or (None,))
    for subject, rule in parts:
        if not (
            ports and all(ports.get(key, set()).issuperset(rule.ports or (None,)) for key in _by_peer(subject, rule))
        ):
            yield subject, rule


def _by_peer(subject: Selector, rule: Rule) -> Iterator[object]:
    kind = subject, replace(rule, peers=None, ports=None, path="")
    return ((kind, peer) for peer in rule.peers or (None,))
