"""Tests Service names in policies, explanations and flow events, with real traffic."""

import asyncio
import json

from laboratory.balancing.clients import SILENT, Target, ask, outcome
from laboratory.balancing.site import Site
from laboratory.policies import Policies
from laboratory.wait import wait_until
from services.agent.core.balancer.frontends import Kind
from tests.unit.model.policy.services import ANYBODY, by_name, of_clients


def fate(site: Site, target: Target) -> str:
    return outcome(site.client, target, seconds=0.2)


def await_fate(site: Site, target: Target, expected: str) -> None:
    asyncio.run(wait_until(lambda: fate(site, target) == expected))


def test_to_services_policy_rule_follows_service_changes(site: Site, policies: Policies) -> None:
    policies.apply(json.dumps(of_clients(by_name("web", "shop", toPorts=[{"ports": [{"port": "8080"}]}]), [], "shop")))
    direct = Target(site.web[1].addresses[0], 8080, "tcp")
    assert fate(site, direct) == SILENT
    first, *others = site.targets(site.expose(selector={"name": "web2"}), Kind.CLUSTER_IP)
    await_fate(site, first, "shop/web2")
    assert {ask(site.client, target).backend for target in (direct, *others)} == {"shop/web2"}

    explained = policies.cilia("policy", "explain", "shop/client", f"{first.address}:80").stdout
    assert explained.startswith("shop/client -> service shop/web: ALLOWED")
    assert "as a backend of shop/web" in explained
    flows = policies.cilia("monitor", "--last", "100", "--to-service", "shop/web").stdout
    assert f"-> shop/web2:8080 via shop/web ({first.address}:80) TCP" in flows

    site.expose(selector={"name": "web3"})
    await_fate(site, first, "shop/web3")
    assert fate(site, direct) == SILENT


def test_to_services_deny_rule_blocks_current_external_and_pod_backends(site: Site, policies: Policies) -> None:
    outside, pod = (Target(each.addresses[0], 8080, "tcp") for each in (site.world, site.web[1]))
    site.backends.serve(site.world)
    try:
        world = ask(site.client, outside).backend
        row = site.expose(selector=None, backends=[{"address": outside.address}])
        policies.apply(json.dumps(of_clients(ANYBODY, by_name("web", "shop"), "shop")))
        assert fate(site, site.targets(row, Kind.CLUSTER_IP)[0]) == fate(site, outside) == SILENT
        assert ask(site.client, pod).backend == "shop/web2"
        site.expose(selector=None, backends=[{"address": pod.address}])
        await_fate(site, outside, world)
        assert fate(site, pod) == SILENT
    finally:
        site.backends.stop(site.world)
