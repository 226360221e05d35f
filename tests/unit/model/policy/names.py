"""Builds policies with DNS and ``toFQDNs`` rules."""

import json

from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.parse import CNP, decode_object
from tests.unit.model.policy.mesh import Json, app


def listed(*patterns: str) -> Json:
    return [{"matchPattern": each} for each in patterns]


def dns(*patterns: str, port: str = "53", protocol: str = "ANY") -> Json:
    """Return an element of ``toPorts``; without patterns, a plain one."""
    return {"ports": [{"port": port, "protocol": protocol}]} | (
        {"rules": {"dns": listed(*patterns)}} if patterns else {}
    )


def fqdns(*patterns: str, port: int = 443) -> Json:
    return {"toFQDNs": listed(*patterns), "toPorts": [dns(port=str(port), protocol="TCP")]}


ANY_LOOKUP = {"toPorts": [dns("*")]}


def row(*egress: Json, name: str = "p", subject: str = "db", namespace: str = "shop", **more: Json) -> PolicyObject:
    spec = {"endpointSelector": app(subject) if subject else {}, "egress": egress, **more}
    body = {"apiVersion": "cilium.io/v2", "kind": CNP, "metadata": {"name": name, "namespace": namespace}, "spec": spec}
    return PolicyObject(CNP, namespace, name, json.dumps(body))


def policy(*egress: Json, **more: Json) -> Policy:
    return decode_object(row(*egress, **more)).policy
