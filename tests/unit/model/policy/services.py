"""Services of the namespace x, and policies of its clients that name them."""

import json
from typing import Any

import msgspec

from cilia.contracts.service_objects import AnySpec, ListedBackend, ServiceObject, ServiceSpec, SliceSpec
from cilia.contracts.service_parts import read_part
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.events import ServiceChanged
from tests.unit.model.policy.observed.record import policy

Json = Any
KEY = "CiliumNetworkPolicy/x/out"
ANYBODY: list[Json] = [{"toEntities": ["all"]}]


def service(*addresses: str, name: str = "db", namespace: str = "x", **fields: Any) -> ServiceSpec:
    return ServiceSpec(name=name, namespace=namespace, ports=(), backends=(*map(ListedBackend, addresses),), **fields)


def slice_of(name: str, *addresses: str, pod: str = "") -> SliceSpec:
    backends = tuple(ListedBackend(address, pod=pod) for address in addresses)
    return SliceSpec(name="slice", namespace="x", service=name, backends=backends)


def stored(spec: AnySpec) -> bytes:
    return msgspec.json.encode(ServiceObject(spec, "{}"))


def written(spec: AnySpec) -> ServiceChanged:
    return ServiceChanged(spec.key, read_part(stored(spec)))


def by_name(name: str = "db", namespace: str = "x", **more: Any) -> list[Json]:
    return [{"toServices": [{"k8sService": {"serviceName": name, "namespace": namespace}}], **more}]


def by_labels(namespace: str, **labels: str) -> list[Json]:
    return [{"toServices": [{"k8sServiceSelector": {"selector": {"matchLabels": labels}, "namespace": namespace}}]}]


def of_clients(allowed: list[Json], denied: list[Json] | None = None, namespace: str = "x") -> Json:
    spec = {"endpointSelector": {"matchLabels": {"app": "client"}}, "egress": allowed, "egressDeny": denied or []}
    return policy("out", spec, namespace)


def row_of(allowed: list[Json], denied: list[Json] | None = None) -> PolicyObject:
    return PolicyObject("CiliumNetworkPolicy", "x", "out", json.dumps(of_clients(allowed, denied)))
