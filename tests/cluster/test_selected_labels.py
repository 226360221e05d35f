"""Tests selectors on labels that identities normally omit, and networks with only some pods."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import product

import pytest

from cilia.cli.localcluster.traffic import steady_udp
from cilia.contracts.agent import LocalEndpoints
from cilia.contracts.messages import Empty
from laboratory.cluster_policies import ALL_ADDRESSES, cluster_policy, egress, ingress, pods, port
from laboratory.pool import Configuration, in_both_modes
from laboratory.traffic.attempts import reaches_tcp, reaches_udp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until
from tests.cluster.convergence import converge

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

ALTERS_CLUSTER = True  # the labels and the prefixes of its policies outlast them by minutes
CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=2))
POD_NAME, INDEX = "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"
IDENTITY = "service/identity-1"


def stateful_set(cluster, app, namespace="shop", **options):
    """Start one pod on each node."""
    return [
        cluster.pod(
            f"node{index + 1}",
            namespace,
            f"{app}-{index}",
            {"app": app, POD_NAME: f"{app}-{index}", INDEX: str(index), "controller-revision-hash": "1"},
            **options,
        )
        for index in range(2)
    ]


def policy(subject, **rules):
    spec = {"endpointSelector": {"matchLabels": subject}, **rules}
    metadata = {"name": "case", "namespace": "shop"}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec})


def peers(key, operator, *values):
    expression = {"key": key, "operator": operator, **({"values": values} if values else {})}
    return [{"fromEndpoints": [{"matchExpressions": [expression]}]}]


def named(name):
    return {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {POD_NAME: name}}}}


def identities(cluster, app):
    listed = (cluster.agent_call(node, "endpoint-list", Empty(), LocalEndpoints) for node in ("node1", "node2"))
    return {pod.identity for each in listed for pod in each.endpoints if pod.name.startswith(app)}


async def reached(clients, servers, number=80, attempt=reaches_tcp):
    """Return the pairs of pods that can connect, which must be the same in both families."""
    pairs = [*product(clients, servers)]
    found = await asyncio.gather(*(attempt(one, each, number) for one, other in pairs for each in other.addresses))
    assert found[::2] == found[1::2]
    return {
        f"{one.name}>{other.name}".replace("shop/", "")
        for (one, other), ok in zip(pairs, found[::2], strict=True)
        if ok
    }


@asynccontextmanager
async def losing_nothing(pairs):
    async with AsyncExitStack() as stack:
        counts = {
            f"{one.name} to {address}": await stack.enter_async_context(steady_udp(one, address, 80, per_second=250))
            for one, other in pairs
            for address in other.addresses
        }
        await wait_until(lambda: all(each.sent > 20 for each in counts.values()))
        yield
        await asyncio.sleep(0.3)
    assert {name: each.missing for name, each in counts.items() if each.lost} == {}


async def test_label_counts_while_a_selector_uses_it_and_pods_lose_no_allowed_packet(cluster, policies):
    cluster.restart(IDENTITY, settings={"gc-seconds": "2"})
    web, db = stateful_set(cluster, "web"), stateful_set(cluster, "db")
    stateful_set(cluster, "lab", "lab")
    by_app = policy({"app": "db"}, ingress=peers("app", "In", "web"))
    policies.apply(by_app)
    async with echoing(db, tcp=(80,), udp=(80,)), losing_nothing(product(web[:1], db)):
        await asyncio.to_thread(policies.apply, policy({"app": "db"}, ingress=peers(POD_NAME, "In", "web-0")))
        assert await reached(web, db) == {"web-0>db-0", "web-0>db-1"}
        assert (len(identities(cluster, "web")), len(identities(cluster, "lab"))) == (2, 1)
        explained = await asyncio.to_thread(policies.cilia, "policy", "explain", "shop/web-1", "shop/db-0", "80/TCP")
        assert "DENIED" in explained.stdout
        await asyncio.to_thread(policies.apply, by_app)
        await wait_until(lambda: asyncio.to_thread(lambda: len(identities(cluster, "web")) == 1))
        await converge(cluster)
    cluster.restart(IDENTITY)


async def test_subject_selectors_and_negations_see_labels_that_own_rules_exclude(cluster, policies):
    cluster.restart(IDENTITY, settings={"labels": "k8s:app,!io.cilium.k8s.namespace.labels.team"})
    web, db = stateful_set(cluster, "web"), stateful_set(cluster, "db")
    canary = cluster.pod("node2", "shop", "canary", {"app": "web", "track": "canary"})
    red = cluster.pod("node2", "lab", "red", {"app": "web"}, namespace_labels={"team": "red"})
    async with echoing(db, tcp=(80,)):
        first_only = policy({"app": "db", INDEX: "0"}, ingress=peers("track", "DoesNotExist"))
        assert "no endpoint" not in policies.cilia("policy", "apply", "-f", "-", "--dry-run", text=first_only).stderr
        policies.apply(first_only)
        assert await reached([web[1], canary], db) == {"web-1>db-0", "web-1>db-1", "canary>db-1"}
        policies.apply(policy({"app": "db"}, ingress=peers("io.cilium.k8s.namespace.labels.team", "NotIn", "red")))
        assert await reached([canary, red], db[:1]) == {"canary>db-0"}
    cluster.restart(IDENTITY)


async def test_denial_is_not_in_effect_until_the_agent_of_the_denied_pod_returns(cluster, policies):
    web, db = stateful_set(cluster, "web"), [cluster.pod("node1", "shop", "db-0", {"app": "db"})]
    denial = json.dumps(
        cluster_policy(
            "case",
            ingress("Deny", {"pods": {"podSelector": {"matchLabels": {"pod-template-hash": "1"}}}}),
            subject=pods("db"),
        )
    )
    old = cluster.pod("node2", "shop", "old", {"app": "web", "pod-template-hash": "1"})
    async with echoing(db, tcp=(80,)):
        cluster.kill("agent/node2")
        try:
            run = policies.cilia("policy", "apply", "-f", "-", "--wait", "--timeout", "2", text=denial)
            assert run.returncode == 3, run.stderr
            assert "NOT in effect yet on node2" in run.stdout + run.stderr
            assert "the label pod-template-hash" in run.stdout + run.stderr
            assert "pending" in policies.cilia("policy", "list").stdout
        finally:
            cluster.start("agent/node2")
        policies.apply(denial)
        assert await reached([old, *web], db) == {"web-0>db-0", "web-1>db-0"}


@pytest.mark.parametrize("tier", ["Admin", "Baseline"])
async def test_tier_accepts_one_pod_of_a_stateful_set_by_its_name(cluster, policies, tier):
    """The pod selector cases of the conformance suite of ClusterNetworkPolicy."""
    own, servers, clients = (stateful_set(cluster, app) for app in ("own", "db", "web"))
    rules = (
        *(egress("Accept", named("db-0"), port(80)), egress("Deny", pods("db"))),
        *(ingress("Accept", named("web-0")), ingress("Deny", pods("web"))),
    )
    async with echoing([*own, *servers], tcp=(80, 8080)):
        policies.apply(json.dumps(cluster_policy("case", *rules, tier=tier, subject=pods("own"))))
        assert await reached(own, servers) == {"own-0>db-0", "own-1>db-0"}
        assert await reached(own, servers, 8080) == set()
        assert await reached(clients, own) == {"web-0>own-0", "web-0>own-1"}


@pytest.mark.parametrize("tier", ["Admin", "Baseline"])
async def test_tier_accepts_one_pod_of_a_stateful_set_by_its_address(cluster, policies, tier):
    """The inline CIDR cases of the conformance suite of ClusterNetworkPolicy."""
    own, db, api = (stateful_set(cluster, app) for app in ("own", "db", "api"))
    denial, fields = egress("Deny", ALL_ADDRESSES), {"tier": tier, "subject": pods("own")}
    accept = egress(
        "Accept", {"networks": [each for pod in (db[0], api[1]) for each in (f"{pod.ipv4}/32", f"{pod.ipv6}/128")]}
    )
    async with echoing([*db, *api], tcp=(80,), udp=(80,)):
        policies.apply(json.dumps(cluster_policy("case", denial, **fields)))
        assert await reached(own, db) == set()
        run = policies.cilia(
            "policy", "apply", "-f", "-", "--wait", text=json.dumps(cluster_policy("case", accept, denial, **fields))
        )
        assert (run.returncode, "warning" in run.stderr) == (0, False), run.stderr
        for attempt in (reaches_tcp, reaches_udp):
            assert await reached(own, [*db, *api], 80, attempt) == {
                "own-0>db-0",
                "own-1>db-0",
                "own-0>api-1",
                "own-1>api-1",
            }


async def test_pods_that_an_ip_block_allows_lose_no_packet_when_an_exception_splits_their_identity(cluster, policies):
    web, db = stateful_set(cluster, "split"), stateful_set(cluster, "db")

    def allow(*holes):
        blocks = [{"cidr": "0.0.0.0/0", "except": [f"{each.ipv4}/32" for each in holes]}]
        spec = {
            "podSelector": {"matchLabels": {"app": "db"}},
            "ingress": [{"from": [{"ipBlock": each} for each in blocks]}],
        }
        head = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
        return json.dumps({**head, "metadata": {"name": "case", "namespace": "shop"}, "spec": spec})

    policies.apply(allow())
    async with echoing(db, tcp=(80,), udp=(80,)), losing_nothing(product(web[:1], db)):
        await asyncio.to_thread(policies.apply, policy({"app": "none", "controller-revision-hash": "1"}, ingress=[{}]))
        await asyncio.to_thread(policies.apply, allow(web[1]))
        assert await reached(web, db) == {"split-0>db-0", "split-0>db-1"}


async def test_service_selects_one_pod_of_a_stateful_set(cluster, policies):
    db = stateful_set(cluster, "db", "balanced")
    spec = {"selector": {POD_NAME: "db-1"}, "ports": [{"port": 80}]}
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "db-1", "namespace": "balanced"},
        "spec": spec,
    }
    run = policies.cilia("apply", "-f", "-", "--wait", text=json.dumps(service))
    try:
        assert (run.returncode, "selects no pod" in run.stderr) == (0, False), run.stderr
        shown = policies.cilia("service", "get", "balanced/db-1").stdout
        assert (db[0].ipv4 in shown, db[1].ipv4 in shown) == (False, True)
    finally:
        policies.cilia("delete", "-f", "-", text=json.dumps(service))
