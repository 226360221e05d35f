"""Builds policies for all pods, and switches a fake etcd between the forms of resolved policy."""

import json

from cilia.contracts.tables import PolicyObject
from services.policy.resolution.layout import layout_key, with_form
from tests.unit.policy.replica import KEYS

KIND = "CiliumClusterwideNetworkPolicy"
WIDE_KEY = f"{KIND}//wide"
ALL_BUT_PEERS = {"matchExpressions": [{"key": "role", "operator": "NotIn", "values": ["peer"]}]}


def wide(**spec):
    document = {"apiVersion": "cilium.io/v2", "kind": KIND, "metadata": {"name": "wide"}}
    return PolicyObject(KIND, "", "wide", json.dumps(document | {"spec": {"endpointSelector": {}} | spec}))


def from_peers(*ports, **more):
    numbers = [{"port": str(port), "protocol": "TCP"} for port in ports]
    return [{"fromEndpoints": [{"matchLabels": {"role": "peer"}}], "toPorts": [{"ports": numbers, **more}]}]


def set_form(etcd, *, is_shared):
    return etcd.set(layout_key(KEYS), with_form(b"0 2 False ", int(is_shared)))
