"""Tests the import of ClusterNetworkPolicies, whose CRD may be missing."""

from unittest.mock import AsyncMock

import pytest
from aiohttp import web

from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.pod_criteria import counted_keys
from cilia.contracts.replicas import ReplicaStatus
from cilia.store.replica import editions
from laboratory.cluster_policies import ALL_PODS, KIND, cluster_policy, egress, ingress, pods
from laboratory.kubernetes.gateway_api import definition
from laboratory.requests import ask
from laboratory.wait import wait_until
from services.kubernetes.api import optional
from services.kubernetes.imports import importer
from tests.unit.kubernetes.imports.manifests import cnp, service

GUARD = cluster_policy("guard", ingress("Deny", ALL_PODS))


@pytest.fixture(autouse=True)
def older(monkeypatch):
    monkeypatch.setattr(editions, "_find_older", found := AsyncMock(return_value=[]))
    monkeypatch.setattr(importer, "RELEASE_CHECK_SECONDS", 0.1)
    monkeypatch.setattr(optional, "POLL_SECONDS", 0.05)
    return found


async def test_policy_waits_for_old_agents_and_then_overrides_a_tenant(rig, older):
    older.return_value = ["agent old"]
    rig.api.apply(GUARD)
    async with rig.watcher():
        assert "agent old" in (await rig.wait_reason("Valid", "Conflict", "guard", KIND))["message"]
        older.return_value = []
        await rig.wait_reason("InForce", "Realised", "guard", KIND)
        rig.api.apply(cnp())
        assert f"{KIND}/guard" in (await rig.wait_reason("Valid", "Accepted"))["message"]
        assert not await rig.allows("shop/web", "shop/db")


async def test_pass_with_an_unknown_peer_denies_all_traffic(rig):
    rig.api.apply(cluster_policy("guard", ingress("Pass", {"serviceAccounts": {}}), subject=pods("db")))
    async with rig.watcher():
        assert "denies all traffic" in (await rig.wait_reason("InForce", "Refused", "guard", KIND))["message"]
        assert [await rig.allows("shop/web", each) for each in ("shop/db", "shop/other")] == [False, True]


async def test_policy_stays_while_its_crd_has_an_unknown_version_and_goes_with_the_crd(rig):
    async def hide(call, _):
        return web.Response(status=404) if call.plural == "clusternetworkpolicies" else None

    async def is_reported():
        status = await ask(rig.stage.bus, "kubernetes", "status", Empty(), ReplicaStatus)
        return any("serves none of the versions v1alpha2" in each for each in status.warnings)

    crd = definition(KIND, "v9") | {"status": {"conditions": [{"type": "Established", "status": "True"}]}}
    rig.api.apply(GUARD, crd)
    async with rig.watcher():
        await rig.wait_reason("InForce", "Realised", "guard", KIND)
    rig.api.faults.append(hide)
    async with rig.watcher():
        await rig.settle()
        await wait_until(is_reported)
        assert not await rig.allows("shop/web", "shop/db")
        rig.api.delete(crd["kind"], crd["metadata"]["name"])
        await wait_until(lambda: rig.allows("shop/web", "shop/db"))


async def test_address_of_one_pod_of_an_identity_is_accepted_and_counts_in_identities(rig):
    await rig.place("n1")
    await rig.place("n2", host=2)
    rig.api.apply(cluster_policy("guard", egress("Accept", {"networks": ["10.0.0.1/32"]}), subject=pods("web")))
    async with rig.stage.inside("identity"), rig.watcher():
        assert (await rig.wait_reason("Valid", "Accepted", "guard", KIND))["message"] == "accepted"
        assert await rig.stage.kvstore.get(counted_keys(Keys(rig.stage.cluster)) + "network//10.0.0.1/32")


async def test_domain_names_keep_the_external_ip_of_a_dns_service_for_outside_clients(rig):
    addresses = ("198.51.100.53",)
    rig.api.apply(service(externalIPs=[*addresses], ports=[{"name": "dns", "protocol": "UDP", "port": 53}]))
    async with rig.watcher():
        await rig.wait_row("web", external_ips=addresses)
        rig.api.apply(cluster_policy("names", egress("Accept", {"domainNames": ["example.com"]})))
        await rig.wait_row("web", external_ips=addresses, outside_dns_ips=addresses)
        assert addresses[0] in await rig.wait_event("web", "OutsideOnly")
        rig.api.delete(KIND, "names")
        await rig.wait_row("web", external_ips=addresses, outside_dns_ips=())
