"""Builds egress gateway policies."""

import json

from cilia.model.balancing.parse import parse_objects

KIND = "CiliumEgressGatewayPolicy"


def having(**labels):
    return {"matchLabels": labels}


def entry(address="192.0.2.7", role="gateway", **fields):
    return {"nodeSelector": having(role=role), "egressIP": address, **fields}


def manifest(name="partner", annotations=None, **fields):
    spec = {"selectors": [{"podSelector": having(app="web")}], "destinationCIDRs": ["0.0.0.0/0"]}
    metadata = {"name": name} | ({"annotations": annotations} if annotations else {})
    spec |= {"egressGateway": entry(), **fields}
    return {"apiVersion": "cilium.io/v2", "kind": KIND, "metadata": metadata, "spec": spec}


def parsed(name="partner", **fields):
    (found,) = parse_objects(json.dumps(manifest(name, **fields)))
    return found


def policy(name="partner", **fields):
    return parsed(name, **fields).spec.policy
