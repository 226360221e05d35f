"""``cilia apply`` and ``delete`` with ``--clusters``, for policies and Services together."""

import pytest
from msgspec.structs import replace

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.loadbalancer import ObjectsGot, ServicesChanged
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.realisation import Realised
from cilia.contracts.tables import PolicyObject
from cilia.model.balancing.parse import parse_objects
from tests.unit.cli.commands.fake_cluster import REFUSED, UNAVAILABLE, Run
from tests.unit.cli.commands.mesh import test_policies
from tests.unit.cli.commands.mesh.conftest import Mesh
from tests.unit.cli.commands.mesh.test_policies import KEY, POLICY, reverted, stored

SERVICE = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {ports: [{port: 80}]}}"
(WEB,) = parse_objects(SERVICE)
APPLY, DELETE, GET, WAIT = (f"request.loadbalancer.{call}" for call in ("apply", "delete", "get", "wait"))
CREATED = ServicesChanged(Revision(40), (PolicyChange(WEB.spec.key, ChangeAction.CREATED, after=WEB.document),))
DELETED = ServicesChanged(Revision(41), (PolicyChange(WEB.spec.key, ChangeAction.DELETED, WEB.document),))
PRESENT, ABSENT = ObjectsGot((WEB,), has_more=False), ObjectsGot((), has_more=False)
willing = test_policies.willing


@pytest.fixture
def three(willing: Mesh) -> Mesh:
    for member in (willing.east, willing.west, willing.north):
        member.cluster.answers |= {APPLY: CREATED, DELETE: DELETED, GET: PRESENT, WAIT: Realised(Revision(40), True)}
    return willing


def change(mesh: Mesh, *words: str) -> Run:
    return mesh.east.run(*words, "-f", "-", "--clusters", "all", text=f"{POLICY}---\n{SERVICE}")


def test_services_are_stored_and_awaited_in_every_cluster(three: Mesh) -> None:
    three.west.cluster.answers[WAIT] = Realised(Revision(40), False, stragglers=(NodeName("node1"),))
    three.west.cluster.latency_seconds = 1.0
    run = change(three, "apply", "--wait", "-o", "json")
    late = [each["report"]["services"]["realisation"]["stragglers"] for each in run.json]
    assert (run.code, late) == (3, [[], ["west/node1"], []])
    assert [each.dry_run for each in three.north.cluster.messages(APPLY)] == [True, False]


def test_nothing_is_stored_by_a_dry_run_or_if_a_cluster_rejects_a_service(three: Mesh) -> None:
    assert change(three, "apply", "--dry-run").out.count("+++ Service/shop/web") == 3
    three.north.cluster.answers[APPLY] = REFUSED
    assert (change(three, "apply").code, stored(three.east)) == (2, [])
    assert all(each.dry_run for each in three.east.cluster.messages(APPLY))


def test_failure_reverts_both_parts_except_where_the_service_has_changed_again(three: Mesh) -> None:
    three.north.cluster.answers[APPLY] = [CREATED, UNAVAILABLE]
    three.west.cluster.answers[GET] = ObjectsGot((replace(WEB, document="{}"),), has_more=False)
    run, members = change(three, "apply"), (three.east, three.west, three.north)
    assert [(len(each.cluster.messages(DELETE)), reverted(each)) for each in members] == [(1, [10]), (0, []), (1, [30])]
    assert (run.code, "west keeps the rest of the change" in run.err) == (3, True)


def test_failed_deletion_of_policies_restores_the_services(three: Mesh) -> None:
    for member in (three.east, three.west, three.north):
        member.cluster.tables["policies"] = {KEY: PolicyObject("CiliumNetworkPolicy", "shop", "web", "{}")}
        member.cluster.answers[GET] = [PRESENT, ABSENT]
    three.north.cluster.answers[test_policies.DELETE] = REFUSED
    assert (change(three, "delete").code, reverted(three.east)) == (2, [10])
    assert [[*parse_objects(each.text)] for each in three.north.cluster.messages(APPLY)] == [[WEB]]
