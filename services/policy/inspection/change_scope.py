"""Finds the identities that a change concerns, and what their rules depend on. No I/O."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import takewhile

from cilia.contracts.agent import RuleNeeds
from cilia.contracts.ids import Identity
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.rules import Prefix, Spec
from cilia.model.policy.engine.service_peers import listed_prefixes
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY


@dataclass(frozen=True, slots=True)
class ChangeScope:
    """The things that must work before a change is usable."""

    subjects: set[Identity]
    """Includes the shared sets that the subjects refer to."""
    needs: RuleNeeds
    prefixes: tuple[str, ...]
    """Addresses that must be in the ipcache of the subjects' nodes."""


def scope_of_policies(engine: Engine, keys: Collection[str], changed: Iterable[Identity]) -> ChangeScope:
    """Return the scope of some policies and CIDR groups, whose revision ``changed`` subjects."""
    policies = [*map(engine.policy, keys)]
    specs = [spec for each in policies for spec in each.specs]
    proxied = [rule.layer7 for spec in specs for rule in spec.rules if rule.layer7]
    sets_mode = ENFORCEMENT_KEY in keys
    needs = RuleNeeds(
        dns_proxy=any(spec.has_dns_rule for spec in specs) or (sets_mode and bool(engine.dns_subjects)),
        envoy=bool(proxied),
        secrets=tuple(sorted({str(secret) for rule in proxied for secret in rule.secrets})),
    )
    prefixes = (prefix for each in policies if each.group and not each.group.is_unreadable for prefix in each.prefixes)
    return ChangeScope(_subjects(engine, specs, changed), needs, _texts(prefixes))


def scope_of_services(engine: Engine, keys: Collection[str]) -> ChangeScope:
    """Return the scope of the ``toServices`` rules that some Services and EndpointSlices affect."""
    services, policies, prefixes = engine.services, set[str](), set[Prefix]()
    for key in keys:
        kind, namespace, name = (*key.split("/", 2), "", "")[:3]
        policies |= services.policies_that_may_name(namespace, name if kind == "Service" else "")
        if (part := services.parts.get(key)) and services.is_named(part.service):
            prefixes.update(listed_prefixes(services.parts_of(part.service)))
    specs = [spec for key in policies for spec in engine.policy(key).specs]
    needs = RuleNeeds(dns_proxy=any(rule.dns and rule.services for spec in specs for rule in spec.rules))
    return ChangeScope(_subjects(engine, specs, engine.hosts.versions_of(policies)), needs, _texts(prefixes))


def _subjects(engine: Engine, specs: Iterable[Spec], changed: Iterable[Identity]) -> set[Identity]:
    found = set(changed).union(*map(engine.select, {spec.subject for spec in specs}))
    unused = set(engine.shared_sets.numbers)
    for subject in takewhile(lambda _: unused, found):
        unused.difference_update(engine.shared_sets_of(subject))
    found.update(each for each in engine.shared_sets.numbers if each not in unused)
    return found


def _texts(prefixes: Iterable[Prefix]) -> tuple[str, ...]:
    return tuple(str(each) for each in prefixes if each.prefixlen)
