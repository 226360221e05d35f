"""Pods, policy, a Service and an agent restart, with real traffic in both address families."""

import os
from contextlib import closing

import pytest

from laboratory.balancing.clients import ask
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.pool import Configuration, clear, start_cluster
from tests.cluster.convergence import converge
from tests.cluster.routing.peers import ALL, NONE, answering, make_peers, reached, reached_by

pytestmark = pytest.mark.cluster

ONLY_FROM_WEB = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]
"""


@pytest.fixture(scope="module", params=["overlay", "native"])
def cluster(request):
    configuration = Configuration(nodes=2, external_host=True, secure=True, routing=request.param)
    started = start_cluster(f"smoke-{os.getpid()}", configuration)
    yield started
    started.down()


@pytest.fixture
def peers(cluster):
    yield make_peers(cluster)
    clear(cluster)


async def test_a_pod_reaches_pods_nodes_and_the_world(peers):
    others = peers.others()
    async with answering(others.values()):
        assert await reached_by(peers.client, others) == dict.fromkeys(others, ALL)


async def test_a_policy_is_enforced_while_an_agent_is_down_and_after_it_restarts(cluster, peers):
    async def verdicts():
        return await reached(peers.near, peers.far), await reached(peers.client, peers.far)

    policies = Policies(cluster)
    async with answering([peers.far]):
        policies.apply(ONLY_FROM_WEB)
        assert await verdicts() == (ALL, NONE)
        cluster.kill("agent/node2")
        assert await verdicts() == (ALL, NONE)
        cluster.start("agent/node2")
        assert await verdicts() == (ALL, NONE)
        policies.delete_all()
        assert await verdicts() == (ALL, ALL)
    await converge(cluster)


def test_a_service_answers_pods_nodes_and_external_clients(cluster):
    with closing(Site(cluster)) as site:
        ways = site.ways(site.expose())
        assert {ask(*way).backend for way in ways} == {"shop/web1", "shop/web2"}
        site.services.delete_all()
    clear(cluster)


def test_cilia_status_reports_a_healthy_cluster(cluster):
    run = Policies(cluster).cilia("status", "--wait", "--timeout", "60")
    assert run.returncode == 0, run.stdout
