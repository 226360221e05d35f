"""Finds the pods that a Service selects, by matching its selector against identity labels.

Pods are stored in encoded form to save memory, and are decoded when a Service selects them.
"""

from collections.abc import Iterator, Mapping
from sys import intern
from typing import Final

import msgspec

from cilia.contracts.announcements import selects
from cilia.contracts.gateway_labels import GATEWAY_KEY
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, from_canonical
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.tables import Endpoint
from cilia.model.allocation.index import Index, assign
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import Steps, drain

Terms = tuple[str, ...]
"""Labels within a namespace, ``<namespace> <key>=<value>`` each."""
Pod = tuple[Endpoint, int]
"""A pod, and the revision that wrote it."""

_POD_DECODER: Final = msgspec.msgpack.Decoder(Pod)


def read_terms(value: bytes) -> Terms:
    """Parse an identity's labels into terms. An identity without a namespace has no terms."""
    labels = {key: text for source, key, text in from_canonical(value.decode()) if source == DEFAULT_SOURCE}
    if GATEWAY_KEY in labels and NAMESPACE in labels:  # only a Service that names the gateway selects it
        return _terms(labels[NAMESPACE], {GATEWAY_KEY: labels[GATEWAY_KEY]})
    return _terms(labels[NAMESPACE], labels) if NAMESPACE in labels else ()


def _terms(namespace: str, labels: Mapping[str, str]) -> Terms:
    return tuple(intern(f"{namespace} {key}={value}") for key, value in sorted(labels.items()))


def labels_of(terms: Terms) -> dict[str, str]:
    """Return the labels in an identity's terms."""
    return dict(term.partition(" ")[2].partition("=")[::2] for term in terms)


class Pods:
    """All pods of the cluster."""

    def __init__(self) -> None:
        self._identity = SplitDict[str, int]()
        self._pods = Index[int, str, bytes]()
        self._terms: dict[int, Terms] = {}
        self._identities = Index[str, int, Terms]()
        self._selectors = Index[str, str, Terms]()
        self._filed: dict[str, str] = {}

    def drain(self) -> Steps[None]:
        """Free the pods before a reload."""
        yield from self._identity.drain()
        yield from drain(self._pods.groups)
        yield from drain(self._identities.groups)

    def set_pod(self, key: str, new: Pod | None) -> Pod | None:
        """Store or delete (None) a pod, and return its previous value."""
        old = None
        if (identity := self._identity.take(key)) is not None:
            old = _POD_DECODER.decode(self._pods[identity][key])
            self._pods.set(identity, key, None)
        if new is not None:
            self._identity[key] = new[0].identity
            self._pods.set(new[0].identity, key, msgspec.msgpack.encode(new))
        return old

    def set_identity(self, identity: int, terms: Terms | None) -> list[str]:
        """Store or delete (None) an identity; return the Services whose backends are affected."""
        before = self.services_of(identity)
        for term in self._terms.get(identity, ()):
            self._identities.set(term, identity, None)
        for term in terms or ():
            self._identities.set(term, identity, terms)
        assign(self._terms, identity, terms or None)
        return before + self.services_of(identity) if self._pods[identity] else []

    def set_selector(self, service: str, spec: ServiceSpec | None) -> None:
        """Index a Service under the term of its selector that has the fewest Services so far."""
        if service in self._filed:
            self._selectors.set(self._filed.pop(service), service, None)
        if spec is not None and spec.selector and not spec.is_imported:
            terms = _terms(spec.namespace, spec.selector)
            self._filed[service] = min(terms, key=lambda term: len(self._selectors[term]))
            self._selectors.set(self._filed[service], service, terms)

    def services_of(self, identity: int) -> list[str]:
        """Return the Services that select an identity."""
        terms = self._terms.get(identity, ())
        filed = (each for term in terms for each in self._selectors[term].items())
        return [service for service, wanted in filed if all(term in terms for term in wanted)]

    def selected_by(self, spec: ServiceSpec) -> Iterator[Pod]:
        """Yield the pods that a Service selects, unless Kubernetes lists them in slices."""
        if not spec.is_imported and (wanted := _terms(spec.namespace, spec.selector)):
            for identity, terms in min((self._identities[term] for term in wanted), key=len).items():
                if all(term in terms for term in wanted):
                    yield from map(_POD_DECODER.decode, self._pods[identity].values())

    def labelled(self, namespace: str, key: str, value: str) -> Iterator[Pod]:
        """Yield the pods whose identities have a namespace and a label."""
        (term,) = _terms(namespace, {key: value})
        for identity in self._identities[term]:
            yield from map(_POD_DECODER.decode, self._pods[identity].values())

    def list_used_terms(self) -> list[Terms]:
        """Return the terms of each identity that has pods."""
        return [*filter(None, map(self._terms.get, self._pods.groups))]

    def matching(self, namespace: str, selector: str) -> Iterator[Pod]:
        """Yield the pods of a namespace whose identity labels match a label selector."""
        (in_namespace,) = _terms(namespace, {NAMESPACE: namespace})
        for identity, terms in self._identities[in_namespace].items():
            if selects(selector, labels_of(terms)):
                yield from map(_POD_DECODER.decode, self._pods[identity].values())
