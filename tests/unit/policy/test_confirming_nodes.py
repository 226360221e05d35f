"""Tests which nodes must confirm a pod's identity. ``web`` runs on n1, and the pod on n2."""

import asyncio
import json
from unittest.mock import AsyncMock

import pytest

from cilia.contracts.realisation import Acknowledgement, WaitKnown
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.language.enforcement import Enforcement
from cilia.runtime.errors import Refused
from services.policy.resolution.confirming_nodes import LONG_POLL_SECONDS, ConfirmingNodeFinder
from tests.fakes.clock import in_fake_time
from tests.unit.agent.loops import running
from tests.unit.policy.changes_of import NAMESPACE, endpoint, key
from tests.unit.policy.replica import put_fact, replica, small_cluster

WEB, PEER = 300, 302
TO_PEER = {"toEndpoints": [{"matchLabels": {"role": "peer"}}]}
TO_OTHER = {"toEndpoints": [{"matchLabels": {"role": "other"}}]}
DENIAL = {"egress": [{"toEntities": ["cluster"]}], "egressDeny": [TO_PEER]}
WAS_OTHER = (("k8s:role=other", NAMESPACE),)


def http(rule):
    return {"toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [rule]}}]}


def row(kind, version, spec):
    document = {"apiVersion": version, "kind": kind, "metadata": {"name": "web", "namespace": "x"}, "spec": spec}
    return PolicyObject(kind, "x", "web", json.dumps(document))


def policy(rules):
    return row("CiliumNetworkPolicy", "cilium.io/v2", {"endpointSelector": {"matchLabels": {"app": "web"}}, **rules})


def finder_of(one):
    """Return a replica's finder. All nodes respond to its polls."""

    async def poll(_seconds):
        ledger = one.informer.ledger
        for node in ledger.unproven:
            ledger.record_confirmed(node, ledger.start_revision, 0)

    return ConfirmingNodeFinder(one.informer, None, poll)


async def confirming(finder, revision, previous=()):
    return (
        await finder.list_or_wait(WaitKnown(PEER, revision, list_confirming=True, previous_labels=previous))
    ).confirming


@pytest.mark.parametrize(
    ("rules", "previous", "must_confirm"),
    [
        (DENIAL, (), True),
        ({"egress": [TO_PEER | {"authentication": {"mode": "required"}}]}, (), True),
        (
            {"egress": [TO_PEER | http({"headerMatches": [{"name": "a", "value": "b", "mismatch": "DELETE"}]})]},
            (),
            True,
        ),
        ({"egress": [TO_OTHER]}, WAS_OTHER, True),
        ({"egress": [TO_PEER]}, (), False),
        ({"egress": [TO_PEER | http({"path": "/"})]}, (), False),
        ({"egress": [{"toEndpoints": [{}]}]}, WAS_OTHER, False),
        ({"egressDeny": [TO_OTHER]}, WAS_OTHER, False),
        ({"egressDeny": [{"toEntities": ["cluster"]}]}, (), False),
    ],
)
@in_fake_time
async def test_pod_identity_needs_ack_only_from_nodes_that_would_wrongly_allow_its_traffic(
    rules, previous, must_confirm
):
    async with replica(small_cluster()) as one:
        revision = (await one.store.apply([policy(rules)])).revision
        assert await confirming(finder_of(one), revision, previous) == ("n1",) * must_confirm


@in_fake_time
async def test_pod_identity_needs_ack_from_node_still_enforcing_replaced_deny_rule():
    async with replica(small_cluster()) as one:
        finder = finder_of(one)
        await one.store.apply([policy(DENIAL)])
        revision = (await one.store.apply([policy({"egress": [TO_OTHER]})])).revision
        assert await confirming(finder, revision) == ("n1",)
        one.informer.ledger.acknowledge(Acknowledgement("n1", {WEB: revision}, 1, 0))
        assert await confirming(finder, revision) == ()


@in_fake_time
async def test_pod_identity_needs_ack_from_node_with_unknown_policy_revision():
    async with replica(small_cluster()) as one:
        poll = AsyncMock()
        finder = ConfirmingNodeFinder(one.informer, None, poll)
        revision = (await one.store.apply([policy({"egress": [TO_OTHER]})])).revision
        for _ in range(2):
            assert "n1" in await confirming(finder, revision)
        poll.assert_awaited_once()


@in_fake_time
async def test_many_slow_nodes_stop_confirming_every_pod_after_replica_start():
    async with replica(small_cluster()) as one:
        ledger = one.informer.ledger

        async def poll(seconds):
            await asyncio.sleep(min(seconds, 2))
            for node in ledger.unproven if seconds > 2 else ():
                ledger.record_confirmed(node, ledger.start_revision, 0)

        revision = (await one.store.apply([policy({"egress": [TO_OTHER]})])).revision
        await one.informer.reach(revision)
        ledger.start(revision, revision, {f"n{number}" for number in range(100)})
        finder = ConfirmingNodeFinder(one.informer, None, poll)
        polling = asyncio.create_task(finder.poll_many_nodes())
        assert len(await confirming(finder, revision)) == 100
        await asyncio.sleep(3)
        assert await confirming(finder, revision) == ()
        polling.cancel()


@in_fake_time
async def test_denied_pod_identity_still_needs_node_ack_during_dry_run_of_policy_deletion():
    async with replica(small_cluster()) as one:
        revision = (await one.store.apply([policy(DENIAL)])).revision
        await one.informer.reach(revision)
        one.resolver.dry_run_sizes({key("web"): None})
        assert await confirming(finder_of(one), revision) == ("n1",)


@in_fake_time
async def test_pod_identity_needs_no_node_ack_in_policy_audit_mode():
    async with replica(small_cluster()) as one:
        audit = PolicyObject("CiliaEnforcement", "", "cluster", Enforcement(audit=True).document)
        revision = (await one.store.apply([policy(DENIAL), audit])).revision
        assert await confirming(finder_of(one), revision) == ()


@in_fake_time
async def test_new_pod_needs_node_ack_if_outside_ipblock_that_allowed_its_identity():
    spec = {
        "podSelector": {"matchLabels": {"app": "web"}},
        "ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/28"}}]}],
    }
    async with replica(small_cluster()) as one:
        finder = finder_of(one)
        await one.store.apply([row("NetworkPolicy", "networking.k8s.io/v1", spec)])
        assert await confirming(finder, put_fact(one.etcd, endpoint("n2", 9, PEER))) == ()
        assert await confirming(finder, put_fact(one.etcd, endpoint("n2", 99, PEER))) == ("n1",)


@in_fake_time
async def test_error_for_invalid_previous_pod_labels_names_the_request_field():
    async with replica(small_cluster()) as one:
        with pytest.raises(Refused) as refused:
            await confirming(finder_of(one), 1, (("k8s:a=1", "k8s:a=2"),))
        assert refused.value.problem.field == "previous_labels"


@in_fake_time
async def test_many_nodes_are_polled_before_the_first_pod_has_to_ask_them():
    async with replica(small_cluster()) as one:
        one.informer.ledger.start(1, 1, {f"n{number}" for number in range(100)})
        async with running(finder_of(one).poll_many_nodes):
            await asyncio.sleep(LONG_POLL_SECONDS + 1)
        assert not one.informer.ledger.unproven
