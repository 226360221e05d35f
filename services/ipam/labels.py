"""Stores the labels of Kubernetes Nodes, which the kubernetes component sends."""

import msgspec

from cilia.contracts.ids import Revision
from cilia.contracts.ipam import LabelNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.node_labels import NodeLabels
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Etcd, Txn, absent, delete, get, present, put, unchanged
from services.ipam.errors import NoSuchNode


async def store_labels(etcd: Etcd, keys: Keys, request: LabelNode) -> Revision:
    """Replace the labels of a registered node, or delete those of a removed node.

    Raises:
        NoSuchNode: The request has labels for a node that is not registered.
        Refused: The request is based on outdated state.
    """
    key, row = keys.node_labels + request.node, keys.node(request.node)
    is_current = unchanged(key, request.based_on) if request.based_on else absent(key)
    if request.labels is None:
        value, condition, change = None, absent(row), delete(key)
    else:
        labels = NodeLabels(request.labels, request.external_ips, request.is_departing)
        value = msgspec.json.encode(labels, order="deterministic")
        condition, change = present(row), put(key, value)
    outcome = await etcd.txn(Txn((is_current, condition), (change,), (get(key), get(row))))
    if outcome.succeeded or outcome.value(key) == value:
        return Revision(outcome.revision)
    if value is not None and outcome.value(row) is None:
        raise NoSuchNode(request.node)
    text = f"node {request.node!r} or its labels changed after revision {request.based_on}; read them again"
    raise Refused(Problem(ProblemCode.CONFLICT, text, field="based_on", value=str(request.based_on)))
