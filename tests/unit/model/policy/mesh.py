"""A sample mesh for policy tests: clusters a (local), b and c each have a web pod, and a has a db
pod.
"""

import json
from typing import Any

from cilia.contracts.identities import Numbering
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, NAMESPACE, parse_labels, workload
from cilia.model.policy.engine.clusters import cluster_label
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import Event, IdentityPut, PolicyPut
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.language.parse import parse_policies

A, B, C = Numbering(1), Numbering(2), Numbering(3)
WEB, DB, A_STRANGER = map(Identity, A.numbers[:3])
B_WEB, B_JOB, B_STRANGER = map(Identity, B.numbers[:3])
C_WEB = Identity(C.numbers[0])
OF_A = {WEB, DB, A_STRANGER, Identity(255)}
OF_B = {B_WEB, B_JOB, B_STRANGER, B.unknown_pod}
OF_C = {C_WEB, C.unknown_pod}
"""Pods by cluster; no engine has heard of the strangers."""
Json = Any


def pod(identity: Identity, app: str, cluster: str = "", *more: str) -> IdentityPut:
    labels = workload("shop", {"app": app}) | parse_labels(more)
    return IdentityPut(identity, labels | {cluster_label(cluster)} if cluster else labels)


PODS = (
    *(pod(WEB, "web"), pod(DB, "db"), pod(B_WEB, "web", "b"), pod(B_JOB, "job", "b"), pod(C_WEB, "web", "c")),
    *(IdentityPut(each.unknown_pod, frozenset({cluster_label(name)})) for name, each in (("b", B), ("c", C))),
)


def all_of(*clusters: str, operator: str = "In") -> Json:
    """Return the selector of all pods of some clusters."""
    wanted = {"key": CLUSTER, "operator": operator, "values": clusters}
    return {"matchExpressions": [wanted, {"key": NAMESPACE, "operator": "Exists"}]}


def app(name: str, cluster: str = "") -> Json:
    return {"matchLabels": {"app": name} | ({CLUSTER: cluster} if cluster else {})}


def rule(selector: Json, *ports: int | str, side: str = "from") -> Json:
    listed = [{"ports": [{"port": str(port), "protocol": "TCP"} for port in ports]}] if ports else []
    return {f"{side}Endpoints": [selector], "toPorts": listed}


def document(**sections: list[Json]) -> str:
    """Return a policy of db."""
    metadata, spec = {"name": "db", "namespace": "shop"}, {"endpointSelector": app("db"), **sections}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec})


def meshed(text: str, *more: Event) -> Engine:
    engine = Engine(Options(cluster="a"))
    engine.apply([*PODS, *(PolicyPut(each.policy) for each in parse_policies(text)), *more])
    return engine


def passing(engine: Engine, port: int = 80, *, egress: bool = False) -> set[Identity]:
    """Return the pods with which db may talk."""
    lookup = StateLookup(engine.map_state(DB), A.unknown_pod_of, rows_of_set=engine.map_state)
    return {each for each in OF_A | OF_B | OF_C if lookup.decide(each, egress=egress, protocol=6, port=port).allowed}
