"""Explanations, suggestions, differences and proposals name the clusters of a mesh."""

import json
from pathlib import Path

import pytest

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector, VerdictReason
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import CLUSTER
from cilia.contracts.tables import Endpoint
from cilia.model.policy.engine.clusters import LocalScope
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import PolicyPut
from cilia.model.policy.engine.rules import Clusters
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.explain.flow_ends import UnknownPeer
from cilia.model.policy.language.enforcement import Enforcement
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.proof import generate
from cilia.model.policy.observed.proposal import WorkloadFilter
from cilia.model.policy.stored.directory import ClusterDirectory
from tests.unit.model.policy.mesh import B_WEB, C_WEB, DB, WEB, all_of, app, document, meshed, passing, rule
from tests.unit.model.policy.observed import record
from tests.unit.model.policy.observed import test_proposal as observed

EVERYWHERE = Enforcement(peer_clusters=Clusters.ALL)
ENDPOINTS = [
    Endpoint(NodeName(node), EndpointId(number), identity, address, "", "shop", name)
    for node, number, identity, address, name in (
        ("n1", 1, WEB, "10.1.0.1", "web"),
        ("n1", 2, DB, "10.1.0.2", "db"),
        ("b/n1", 1, B_WEB, "10.2.0.1", "web"),
        ("c/n1", 1, C_WEB, "10.3.0.1", "web"),
    )
]
EXAMPLES = Path(__file__).parents[5] / "examples/mesh"


def explain(engine: Engine, source: str | PeerSelector, destination: str = "shop/db") -> Explained:
    directory = ClusterDirectory(ENDPOINTS, [], engine.labels, "a", {"b": ("10.2.0.0/16",)})
    end = PeerSelector(source, namespace="b") if isinstance(source, str) else source
    return explain_flow(engine, ExplainFlow(end, PeerSelector(destination), "80/TCP"), directory)


@pytest.mark.parametrize(
    ("asked", "name", "allowed"),
    [
        ("shop/web", "shop/web", False),
        ("a/shop/web", "shop/web", False),
        ("n1/1", "shop/web", False),
        ("b/shop/web", "b/shop/web", True),
        ("b/n1/1", "b/shop/web", True),
        ("10.2.0.1", "b/shop/web", True),
        ("c/shop/web", "c/shop/web", False),
        ("10.2.9.9", "pod of b", False),
        ("pod of b", "pod of b", False),
    ],
)
def test_policy_explain_distinguishes_same_named_pods_by_cluster(asked: str, name: str, allowed: bool) -> None:
    explained = explain(meshed(document(ingress=[rule(app("web", "b"))])), asked)
    assert (explained.source, explained.allowed) == (name, allowed)
    assert (explained.egress.because is VerdictReason.REMOTE) == (name != "shop/web")


@pytest.mark.parametrize("name", ["b/shop/db", "d/shop/web", "pod of d", "pod of a"])
def test_policy_explain_rejects_unknown_remote_cluster_pod(name: str) -> None:
    with pytest.raises(UnknownPeer):
        explain(meshed(document(ingress=[{}])), name)


def test_policy_explain_accepts_hypothetical_pod_in_remote_cluster() -> None:
    imagined = PeerSelector(labels=("app=new", f"{CLUSTER}=b"), namespace="shop")
    explained = explain(meshed(document(ingress=[rule(all_of("b"))])), imagined)
    assert (explained.egress.because, explained.ingress.allowed) == (VerdictReason.REMOTE, True)


@pytest.mark.parametrize(("cluster", "wanted"), [("", "a pod of this cluster"), ("a", "cluster=a"), ("c", "cluster=c")])
def test_policy_explain_shows_rule_for_other_cluster_as_almost_matching(cluster: str, wanted: str) -> None:
    (near,) = explain(meshed(document(ingress=[rule(app("web", cluster))])), "b/shop/web").ingress.nearest
    assert [(each.kind, each.wanted, each.found) for each in near.mismatches] == [("cluster", wanted, "cluster=b")]


@pytest.mark.parametrize("enforcement", [Enforcement(), EVERYWHERE])
@pytest.mark.parametrize(("name", "identity"), [("shop/web", WEB), ("b/shop/web", B_WEB)])
def test_suggested_policy_allows_only_one_cluster(enforcement: Enforcement, name: str, identity: Identity) -> None:
    engine = meshed(document(ingress=[{}]), enforcement.event)
    (suggested,) = parse_policies(explain(engine, name).ingress.suggestion)
    engine.apply([PolicyPut(suggested.policy)])
    assert passing(engine) == {identity}
    assert not explain(engine, "pod of b").ingress.suggestion


@pytest.mark.parametrize("default", Clusters)
def test_generated_policies_cover_local_pods_and_name_peer_clusters(default: Clusters) -> None:
    db, ours = observed.pod("db"), observed.pod("web")
    theirs = observed.pod("web", f"k8s:{CLUSTER}=b", workload="shop/web")
    unknown = RecordedPeer((f"k8s:{CLUSTER}=c",), "pod of c")
    flows = [observed.flow(ours, db, 80), observed.flow(theirs, db, 81), observed.flow(db, unknown, 82)]
    proposal = generate(flows, WorkloadFilter(), max_prefixes=1, home=LocalScope("a", default))
    assert [each["metadata"]["name"] for each in proposal.policies] == ["db", "web"]
    assert (proposal.proof.kept, proposal.proof.is_exact) == (4, True)


def test_policy_diff_shows_flows_allowed_by_changed_default_cluster_scope(tmp_path: Path) -> None:
    theirs = {"labels": [*record.WEB["labels"], f"k8s:{CLUSTER}=b"], "workload": "shop/web"}
    flows = tmp_path / "flows.json"
    flows.write_text(json.dumps([record.flow(theirs, record.DB, "80/TCP", "denied")]))
    now = record.write(tmp_path / "now.yaml", json.loads(document(ingress=[rule(app("web"))])))
    new = record.write(tmp_path / "new.yaml", json.loads(EVERYWHERE.document))
    done = record.run("diff", "--flows", str(flows), "--policies", now, "-f", new, "-o", "json")
    assert [each["source"] for each in json.loads(done.stdout)["newly_allowed"]] == ["b/shop/web"]


def test_mesh_example_policy_tests_pass_only_with_example_policies() -> None:
    cases = str(EXAMPLES / "cases.yaml")
    assert record.run("test", cases, "--policies", str(EXAMPLES / "policies.yaml")).returncode == 0
    assert record.run("test", cases).returncode == 1


def test_policy_explain_does_not_claim_that_world_rule_requires_local_pod():
    (near,) = explain(meshed(document(ingress=[{"fromEntities": ["world"]}])), "b/shop/web").ingress.nearest
    assert [(each.kind, each.wanted) for each in near.mismatches] == [("entity", "world")]
