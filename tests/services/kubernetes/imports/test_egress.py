"""Tests the import of CiliumEgressGatewayPolicies."""

from unittest.mock import AsyncMock

from aiohttp import web

from cilia.contracts.messages import Empty
from cilia.contracts.replicas import ReplicaStatus
from cilia.model.balancing.egress import ANNOUNCE
from cilia.store.replica import editions
from laboratory.requests import ask
from laboratory.wait import wait_until, wait_while
from tests.services.test_egress_policies import agent
from tests.unit.model.egress.objects import KIND, entry, manifest


async def test_rejected_policy_has_no_gateway_or_keeps_its_accepted_version(rig, monkeypatch):
    monkeypatch.setattr(editions, "_find_older", AsyncMock(return_value=[]))
    monkeypatch.setattr("services.loadbalancer.requests.require_enabled", lambda *_: None)
    async with agent(rig.stage, "n1") as own, rig.watcher():
        for cidr in ("198.51.100.0/24", "203.0.113.0/24"):
            rig.api.apply(manifest(annotations={ANNOUNCE: "arp"}, destinationCIDRs=[cidr]))
            await wait_until(lambda cidr=cidr: any(cidr in each.destinations for each in own.policies.values()))
            assert [group.nodes for each in own.policies.values() for group in each.groups] == [()]
        rig.api.apply(manifest(annotations={ANNOUNCE: "l2"}))
        await rig.wait_reason("Ready", "Ready", "partner", KIND)
        rig.api.apply(manifest(egressGateway=entry("224.0.0.1")))
        await rig.wait_reason("Ready", "Refused", "partner", KIND)
        await rig.settle()
        assert [group.addresses for each in own.policies.values() for group in each.groups] == [("192.0.2.7",)]
        rig.api.delete(KIND, "partner")
        await wait_while(lambda: own.policies)


async def test_policy_is_reported_as_not_enforced_while_the_feature_is_off(rig):
    rig.api.apply(manifest())
    async with rig.watcher():
        assert "egressGateway.enabled" in (await rig.wait_reason("Valid", "Invalid", "partner", KIND))["message"]
        status = await ask(rig.stage.bus, "kubernetes", "status", Empty(), ReplicaStatus)
        assert "partner is not enforced" in "".join(status.warnings)


async def test_replica_is_healthy_before_the_crd_is_served(rig):
    async def hide(call, _):
        return web.Response(status=404) if call.plural == "ciliumegressgatewaypolicies" else None

    rig.api.faults.append(hide)
    async with rig.watcher():
        await rig.settle()
        assert not (await ask(rig.stage.bus, "kubernetes", "status", Empty(), ReplicaStatus)).ailment
