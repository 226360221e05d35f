"""Indexes Services and the policies that refer to them, to avoid testing every pair.

A reference is indexed by namespace and name, either of which can be a wildcard. A change to a
Service needs four lookups, and no further work if no policy refers to it.
"""

from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from itertools import product

from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.rules import ANY_SOURCE, ServiceReference


@dataclass(slots=True)
class _ReferenceUse:
    services: set[str]
    policies: set[str] = field(default_factory=set)


class ServiceIndex:
    """Services and EndpointSlices by object key, and ``toServices`` references by policy key."""

    def __init__(self) -> None:
        self._parts: dict[str, ServicePart] = {}
        self._services: dict[str, ServicePart] = {}
        self._slices: dict[str, dict[str, ServicePart]] = {}
        self._unreadable: dict[str, ServicePart] = {}
        self._references: dict[str, Set[ServiceReference]] = {}
        self._uses: dict[tuple[str, str], dict[ServiceReference, _ReferenceUse]] = {}

    @property
    def parts(self) -> Mapping[str, ServicePart]:
        """All Services and EndpointSlices, by key."""
        return self._parts

    def parts_of(self, service: str) -> tuple[ServicePart, ...]:
        """Return a Service and then its slices from the same origin; empty if it does not exist."""
        own, slices = self._services.get(service), self._slices.get(service, {}).values()
        return () if own is None else (own, *(each for each in slices if each.is_imported == own.is_imported))

    def find(self, references: Iterable[ServiceReference]) -> set[str]:
        """Return the Services that any of the references matches. They need not be in use."""
        return {service for reference in references for service in self._find(reference)}

    def is_named(self, service: str) -> bool:
        """Return True if a Service exists and a policy refers to it."""
        return any(self._uses_of(self._services.get(service)))

    def policies_that_may_name(self, namespace: str, name: str) -> set[str]:
        """Return the policies that may refer to a Service whose labels are unknown.

        An empty name means any Service of the namespace.
        """
        places = (each for each in self._uses if each[0] in ("", namespace) and (not name or each[1] in ("", name)))
        return {policy for place in places for use in self._uses[place].values() for policy in use.policies}

    def may_be_unreadable(self, reference: ServiceReference) -> bool:
        """Return True if a reference may mean a service whose object or slice cannot be read."""
        places = (each.service.partition("/") for each in self._unreadable.values())
        return any(
            reference.namespace in ("", namespace) and (not name or reference.name in ("", name))
            for namespace, _, name in places
        )

    def affected_policies(self, key: str, part: ServicePart | None) -> set[str]:
        """Return the policies whose peers may change if :meth:`put` gets these arguments."""
        before = self._parts.get(key)
        changed = () if before == part else tuple(filter(None, (before, part)))
        if any(each.is_unreadable for each in changed):
            return set(self._references)
        services = (self._services.get(each.service) if each.is_slice else each for each in changed)
        return {policy for each in services for use in self._uses_of(each) for policy in use.policies}

    def put(self, key: str, part: ServicePart | None) -> set[str]:
        """Store or remove (None) an object. Return the Services that it belongs or belonged to."""
        before = self._parts.pop(key, None)
        if before is not None:
            self._remove(key, before)
        if part is not None:
            self._add(key, part)
        return {each.service for each in (before, part) if each is not None}

    def set_references(self, policy: str, references: Set[ServiceReference]) -> set[str]:
        """Replace a policy's references. Return the Services of the added and removed
        references.
        """
        before, services = self._references.pop(policy, frozenset()), set[str]()
        if references:
            self._references[policy] = references
        for reference in before ^ references:
            uses = self._uses.setdefault((reference.namespace, reference.name), {})
            use = uses.setdefault(reference, _ReferenceUse({*self._find(reference)}))
            use.policies ^= {policy}
            services |= use.services
            if not use.policies:
                del uses[reference]
            if not uses:
                del self._uses[reference.namespace, reference.name]
        return services

    def _add(self, key: str, part: ServicePart) -> None:
        self._parts[key] = part
        if part.is_unreadable:
            self._unreadable[key] = part
            return
        if part.is_slice:
            self._slices.setdefault(part.service, {})[key] = part
            return
        self._services[part.service] = part
        for use in self._uses_of(part):
            use.services.add(part.service)

    def _remove(self, key: str, part: ServicePart) -> None:
        if self._unreadable.pop(key, None) is not None:
            return
        if part.is_slice:
            del self._slices[part.service][key]
            if not self._slices[part.service]:
                del self._slices[part.service]
            return
        for use in self._uses_of(self._services.pop(part.service, None)):
            use.services.discard(part.service)

    def _find(self, reference: ServiceReference) -> Iterable[str]:
        place = (reference.namespace, reference.name)
        if use := self._uses.get(place, {}).get(reference):
            return use.services
        if all(place):
            return self._services.keys() & {"/".join(place)}
        return (name for name, each in self._services.items() if place in _places(name) and _matches(reference, each))

    def _uses_of(self, service: ServicePart | None) -> Iterator[_ReferenceUse]:
        if service is not None:
            for place in _places(service.service):
                yield from (use for each, use in self._uses.get(place, {}).items() if _matches(each, service))


def _places(service: str) -> Iterator[tuple[str, str]]:
    namespace, _, name = service.partition("/")
    return product((namespace, ""), (name, ""))


def _matches(reference: ServiceReference, service: ServicePart) -> bool:
    labels = {(source, key): value for key, value in service.labels.items() for source in ("k8s", ANY_SOURCE)}
    return all(each.admits(labels) for each in reference.labels.requirements)
