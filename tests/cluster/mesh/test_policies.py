"""Tests policies with and without cluster selectors, on all pairs of pods in a mesh."""

import json
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

import pytest

from cilia.contracts.labels import CLUSTER
from laboratory.balancing.clients import SILENCE_SECONDS, Flow, Target
from laboratory.balancing.manifests import TARGET_PORT, Manifest
from laboratory.wait import block_until
from tests.cluster.mesh.matrix import Attempt, check
from tests.cluster.mesh.rules import ANY_CLUSTER, clusterwide, in_shop, pods
from tests.cluster.mesh.stage import MeshFixture, Site
from tests.cluster.mesh.traffic import between, guard, steady, ways

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
TCP = [{"ports": [{"port": str(TARGET_PORT), "protocol": "TCP"}]}]

ALL_CLUSTERS = {
    "apiVersion": "cilia.io/v1",
    "kind": "CiliaEnforcement",
    "metadata": {"name": "cluster"},
    "spec": {"peerClusters": "all"},
}


class Case(NamedTuple):
    """The policy of each cluster, and the attempts that pass."""

    policy: Callable[[Site], Manifest]
    passes: Callable[[Attempt], bool]


def into_web(rule: Callable[[Site], Manifest], passes: Callable[[Attempt], bool]) -> Case:
    return Case(
        lambda site: in_shop("case", pods("web"), ingress=[rule(site)]),
        lambda each: each.target.role != "web" or passes(each),
    )


def out_of_client(rule: Callable[[Site], Manifest], passes: Callable[[Attempt], bool]) -> Case:
    return Case(
        lambda site: in_shop("case", pods("client"), egress=[rule(site)]),
        lambda each: each.source.role != "client" or passes(each),
    )


def all_but_the_next(direction: str, side: str, app: str = "") -> Callable[[Site], Manifest]:
    return lambda site: clusterwide(
        "case",
        {},
        **{
            direction: [{f"{side}Entities": ["all"]}],
            f"{direction}Deny": [{f"{side}Endpoints": [pods(app, site.next.name)]}],
        },
    )


NO_CLUSTER_NAMED = into_web(
    lambda _: {"fromEndpoints": [pods("client")]},
    lambda each: each.source.role == "client" and each.source.site is each.target.site,
)
CASES = {
    "from the clients of one cluster": into_web(
        lambda site: {"fromEndpoints": [pods("client", site.next.name)]},
        lambda each: each.source.role == "client" and each.source.site is each.target.site.next,
    ),
    "from the clients of any cluster, by one port": into_web(
        lambda _: {"fromEndpoints": [pods("client") | ANY_CLUSTER], "toPorts": TCP},
        lambda each: each.source.role == "client" and each.protocol == "tcp",
    ),
    "no cluster named is the own one": NO_CLUSTER_NAMED,
    "from the world is from no remote pod": into_web(lambda _: {"fromEntities": ["world"]}, lambda _: False),
    "to the webs of one cluster": out_of_client(
        lambda site: {"toEndpoints": [pods("web", site.next.name)]},
        lambda each: each.target.role == "web" and each.target.site is each.source.site.next,
    ),
    "to all addresses is to no remote pod": out_of_client(lambda _: {"toCIDR": ["0.0.0.0/0", "::/0"]}, lambda _: False),
    "from a whole cluster, unexported pods too": Case(
        lambda site: clusterwide("case", {}, ingress=[{"fromEndpoints": [pods(cluster=site.next.name)]}]),
        lambda each: each.source.site is each.target.site.next,
    ),
    "not from a whole cluster, nor its unexported pods": Case(
        all_but_the_next("ingress", "from"), lambda each: each.source.site is not each.target.site.next
    ),
    "not from the clients of a cluster, nor its unexported pods": Case(
        all_but_the_next("ingress", "from", "client"),
        lambda each: each.source.site is not each.target.site.next or each.source.role == "web",
    ),
    "not to the clients of a cluster, nor its unexported pods": Case(
        all_but_the_next("egress", "to", "client"),
        lambda each: each.target.site is not each.source.site.next or each.target.role == "web",
    ),
    "not to a whole cluster, nor its unexported pods": Case(
        all_but_the_next("egress", "to"), lambda each: each.target.site is not each.source.site.next
    ),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_policy_is_enforced_mesh_wide_when_apply_returns(stage: MeshFixture, case: Case) -> None:
    stage.everywhere(lambda site: site.apply(case.policy(site)))
    check(stage, case.passes)
    stage.converge()


def test_policy_selector_without_cluster_matches_all_clusters_if_configured(stage: MeshFixture) -> None:
    stage.everywhere(lambda site: site.apply(NO_CLUSTER_NAMED.policy(site)))
    stage.a.apply(ALL_CLUSTERS)
    check(
        stage,
        lambda each: NO_CLUSTER_NAMED.passes(each) or (each.source.role == "client" and each.target.site is stage.a),
    )
    stage.converge()


def test_mesh_verdicts_track_pod_creation_relabelling_and_deletion_under_traffic(stage: MeshFixture) -> None:
    def passes(attempt: Attempt, clients: set[str]) -> bool:
        source, target = attempt.source, attempt.target
        if source.role in clients:
            return target.role == "web"
        return target.role != "web" and (target.role != "hidden" or source.site is not target.site.next)

    guard(stage)
    with steady(stage, between(*stage)):
        late = stage.everywhere(lambda site: site.add("node1", "late", {"app": "client", "version": "2"}))
        stage.converge()
        check(stage, lambda each: passes(each, {"client", "late"}))
        for pod in late:
            pod.relabel({"app": "other"})
        stage.converge()
        check(stage, lambda each: passes(each, {"client"}))
        for site, pod in zip(stage, late, strict=True):
            site.remove(pod)
        stage.converge()


def test_policy_denying_remote_cluster_stops_its_established_flows(stage: MeshFixture) -> None:
    a, b, _ = stage
    flows = [Flow(*way) for pod in (b.client, b.hidden) for way in ways(pod, a.web.addresses)]
    try:
        assert {flow.ask().backend for flow in flows} == {a.web.name}
        a.apply(all_but_the_next("ingress", "from")(a))
        heard = stage.backends.heard(a.web)
        for flow in flows:
            flow.socket.settimeout(SILENCE_SECONDS)
            with pytest.raises(TimeoutError):
                flow.ask()
        assert stage.backends.heard(a.web) == heard
    finally:
        for flow in flows:
            flow.close()


def test_hubble_flows_show_remote_pod_name_identity_and_cluster(stage: MeshFixture) -> None:
    a, b, _ = stage
    guard(stage)

    def seen(address: str) -> list[Manifest]:
        with closing(Flow(b.client, Target(address, TARGET_PORT))) as flow:
            flow.ask()
            port = str(flow.socket.getsockname()[1])
        run = a.policies.cilia("observe", "--last", "100", "--from-port", port, "--to-ip", address, "-o", "jsonpb")
        assert run.returncode == 0, run.stderr
        return [json.loads(line)["flow"] for line in run.stdout.splitlines()]

    for address in a.web.addresses:
        source = block_until(lambda: seen(address))[-1]["source"]  # noqa: B023 - called here
        assert source["identity"] == b.client.endpoint.identity
        assert (source["cluster_name"], source["namespace"], source["pod_name"]) == (b.name, "shop", "client-b")
        assert f"k8s:{CLUSTER}={b.name}" in source["labels"]
