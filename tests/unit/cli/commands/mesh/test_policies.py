"""``cilia policy apply`` and ``delete`` with ``--clusters``."""

from functools import partial
from typing import Any

import pytest

from cilia.contracts.history import HistoryRow, PolicyHistory, PolicyRevision
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.inspection import IdlePolicies
from cilia.contracts.policies import ChangeAction, PoliciesChanged, PolicyChange
from cilia.contracts.realisation import Realised
from cilia.contracts.tables import PolicyObject
from tests.unit.cli.commands.fake_cluster import REFUSED, UNAVAILABLE, Run
from tests.unit.cli.commands.mesh.conftest import Member, Mesh

KEY = "CiliumNetworkPolicy/shop/web"
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec: {endpointSelector: {}, ingress: [{}]}
"""
APPLY, DELETE, REVERT, WAIT = (f"request.policy.{call}" for call in ("apply", "delete", "revert", "wait"))


def changed(revision: int, action: ChangeAction = ChangeAction.CREATED) -> PoliciesChanged:
    return PoliciesChanged(Revision(revision), (PolicyChange(KEY, action),))


def stored(member: Member) -> list[Any]:
    return [request for request in member.cluster.messages(APPLY) if not request.dry_run]


def reverted(member: Member) -> list[int]:
    return [request.revision for request in member.cluster.messages(REVERT)]


def apply(mesh: Mesh, *words: str, clusters: str = "all") -> Run:
    return mesh.east.run("policy", "apply", "-f", "-", "--clusters", clusters, *words, text=POLICY)


@pytest.fixture
def willing(full: Mesh) -> Mesh:
    for revision, member in ((10, full.east), (20, full.west), (30, full.north)):
        member.cluster.answers |= {
            APPLY: changed(revision),
            DELETE: changed(revision, ChangeAction.DELETED),
            REVERT: changed(revision + 1),
            WAIT: Realised(Revision(revision), True),
            "request.policy.idle": IdlePolicies({}, ()),
            "request.policy.history": PolicyHistory((), Revision(0)),
        }
    return full


def test_multi_cluster_policy_apply_reports_revision_of_each_cluster(willing: Mesh) -> None:
    run = apply(willing, "--wait", "-o", "json")
    told = [(each["cluster"], each["report"]["realisation"]["revision"]) for each in run.json]
    assert (run.code, told) == (0, [("east", 10), ("west", 20), ("north", 30)])
    assert [request.revision for request in willing.west.cluster.messages(WAIT)] == [20]
    assert stored(willing.north)[0].cause.startswith("apply in 3 clusters")


def test_multi_cluster_policy_apply_changes_only_selected_clusters(willing: Mesh) -> None:
    assert apply(willing, "--dry-run").out.count("created") == 3
    assert apply(willing, clusters="west,west").code == 2
    willing.contexts.write_text('[west]\nnats = "nats://west"')
    assert apply(willing, clusters="east,west,south").code == apply(willing).code == 2
    assert apply(willing, clusters="east,west").code == 0
    assert [len(stored(each)) for each in (willing.east, willing.west, willing.north)] == [1, 1, 0]


def test_multi_cluster_policy_change_reports_lagging_nodes_with_their_cluster(willing: Mesh) -> None:
    willing.west.cluster.answers[WAIT] = Realised(Revision(20), False, stragglers=(NodeName("node1"),))
    willing.west.cluster.latency_seconds = 1.0
    willing.north.cluster.answers[WAIT] = UNAVAILABLE
    run = apply(willing, "--wait")
    assert run.code == 3
    for said in (
        "waiting for west/node1",
        "west: revision 20 is NOT in effect yet on west/node1",
        "north: revision 30 is NOT",
    ):
        assert said in run.err
    assert not reverted(willing.east)


def test_policy_is_not_stored_if_any_cluster_rejects_or_is_unreachable(willing: Mesh) -> None:
    willing.north.cluster.answers[APPLY] = REFUSED
    run = apply(willing)
    assert (run.code, run.err.startswith("north: it makes no sense")) == (2, True)
    willing.west.is_reached = False
    run = apply(willing)
    assert (run.code, run.err.startswith("failed to connect to west")) == (3, True)
    assert not stored(willing.east) + stored(willing.west)


def test_partly_failed_multi_cluster_policy_change_reverts_only_changed_clusters(willing: Mesh) -> None:
    willing.west.cluster.answers[APPLY] = changed(20, ChangeAction.UNCHANGED)
    willing.north.cluster.answers[APPLY] = [changed(30), REFUSED]
    run = apply(willing)
    assert (run.code, [reverted(each) for each in (willing.east, willing.west, willing.north)]) == (2, [[10], [], []])
    assert "east: revision 10 was reverted by revision 11" in run.err


def test_multi_cluster_policy_change_is_reverted_even_if_its_response_was_lost(willing: Mesh) -> None:
    def history(member: Member, _: object) -> PolicyHistory:
        causes = {33: "apply in 3 clusters (other)", 32: stored(member)[0].cause}
        rows = (HistoryRow(Revision(number), PolicyRevision("ann", 1, cause, ())) for number, cause in causes.items())
        return PolicyHistory(tuple(rows), Revision(1))

    willing.north.cluster.answers |= {
        APPLY: [changed(30), UNAVAILABLE],
        "request.policy.history": partial(history, willing.north),
    }
    assert (apply(willing).code, reverted(willing.north)) == (3, [32])


def test_failed_revert_of_multi_cluster_policy_change_prints_warning(willing: Mesh) -> None:
    willing.west.cluster.answers[REVERT] = REFUSED
    willing.north.cluster.answers |= {APPLY: [changed(30), UNAVAILABLE], "request.policy.history": UNAVAILABLE}
    said = apply(willing).err
    assert "warning: west may still have the change, revision 20" in said
    assert "warning: north may have the change" in said


def test_multi_cluster_delete_requires_policy_in_every_cluster_by_default(willing: Mesh) -> None:
    for member in (willing.west, willing.north):
        member.cluster.tables["policies"] = {KEY: PolicyObject("CiliumNetworkPolicy", "shop", "web", "{}")}
    delete = partial(willing.east.run, "policy", "delete", "shop/web", "--clusters", "all")
    assert (delete().code, willing.west.cluster.messages(DELETE)) == (2, [])
    assert delete("--ignore-not-found").code == 0
    asked = [[each.keys for each in member.cluster.messages(DELETE)] for member in (willing.east, willing.west)]
    assert asked == [[], [(KEY,)]]
