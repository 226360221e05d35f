"""Tests publishing endpoints, and retrying their withdrawal until the identity component
responds.
"""

import asyncio
from itertools import pairwise

import pytest

from cilia.contracts.agent import AwaitAddresses, CreateEndpoint
from cilia.contracts.identity_service import Published, PublishEndpoint, WithdrawEndpoint
from cilia.contracts.ids import EndpointId, Incarnation, NodeName, Revision
from cilia.contracts.messages import Empty, Problem, ProblemCode, Revised
from cilia.contracts.realisation import NodeRealised, Realised
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.endpoint.publication import ATTEMPTS, EndpointPublisher
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.scripted_bus import HUNG_SECONDS, ScriptedBus

AWAY = Unavailable("identity", "no answer")
ID = EndpointId(7)


def over(bus: ScriptedBus) -> EndpointPublisher:
    return EndpointPublisher(bus.as_bus(), NodeName("node1"))


@in_fake_time
async def test_endpoint_record_has_addresses_labels_and_node_registration_id() -> None:
    bus = ScriptedBus(identity_publish=lambda message: Published(message.endpoint, Revision(4)))
    published = await over(bus).publish(pod(7), Incarnation(9))
    ((call, message),) = bus.asked
    assert call == "identity.publish"
    assert isinstance(message, PublishEndpoint)
    assert (message.endpoint.node, message.endpoint.id, message.endpoint.ipv4) == ("node1", 7, "10.1.0.2")
    assert (message.labels, message.incarnation) == (("k8s:app=web",), 9)
    assert published.revision == 4


@in_fake_time
async def test_endpoint_registration_is_retried_when_replica_hangs() -> None:
    answers = iter([AWAY] * (ATTEMPTS - 1))
    bus = ScriptedBus(identity_publish=lambda message: next(answers, Published(message.endpoint, Revision(4))))
    assert (await over(bus).publish(pod(7), Incarnation(9))).revision == 4
    assert len(bus.asked) == ATTEMPTS


@in_fake_time
async def test_new_pod_is_published_in_time_if_hung_replica_gets_every_request_until_nats_drops_it() -> None:
    bus = ScriptedBus(identity_publish=lambda message: Published(message.endpoint, Revision(4)))
    bus.hung_until = now() + HUNG_SECONDS
    async with asyncio.timeout(CreateEndpoint("shop", "web", "").timeout_seconds):
        assert (await over(bus).publish(pod(7), Incarnation(9))).revision == 4


@in_fake_time
async def test_endpoint_registration_backs_off_after_immediate_failure_or_busy_error() -> None:
    busy = Refused(Problem(ProblemCode.BUSY, "too many requests"))
    answers = iter([AWAY, busy, busy])
    bus = ScriptedBus(identity_publish=lambda message: next(answers, Published(message.endpoint, Revision(4))))
    assert (await over(bus).publish(pod(7), Incarnation(9))).revision == 4
    pauses = [later - earlier for earlier, later in pairwise(bus.asked_at)]
    assert 0.05 <= pauses[0] <= 0.1
    assert pauses[2] >= 0.2


@in_fake_time
async def test_permanent_endpoint_registration_error_is_not_retried() -> None:
    bus = ScriptedBus(identity_publish=lambda _: Refused(Problem(ProblemCode.INVALID, "no such label")))
    with pytest.raises(Refused, match="no such label"):
        await over(bus).publish(pod(7), Incarnation(9))
    assert len(bus.asked) == 1


@in_fake_time
async def test_endpoint_registration_fails_after_max_unanswered_attempts() -> None:
    bus = ScriptedBus(identity_publish=lambda _: AWAY)
    with pytest.raises(Unavailable, match="no answer"):
        await over(bus).publish(pod(7), Incarnation(9))
    assert len(bus.asked) == ATTEMPTS


@in_fake_time
async def test_endpoint_deregistration_is_retried_with_backoff_until_acknowledged() -> None:
    answers = iter([AWAY, AWAY, AWAY, Revised(Revision(1))])
    bus = ScriptedBus(identity_withdraw=lambda _: next(answers))
    rows = over(bus)
    finished: list[float] = []
    done = rows.withdraw(ID, lambda: finished.append(now()))
    running = asyncio.create_task(rows.run())
    await done.wait()
    pauses = [late - early for early, late in pairwise(bus.asked_at)]
    assert [message for _, message in bus.asked] == [WithdrawEndpoint(NodeName("node1"), ID)] * 4
    assert 1 <= pauses[0] <= 2 <= pauses[1] <= 4
    assert 2.5 <= pauses[2] <= 5
    assert (len(finished), rows.pending) == (1, 0)
    running.cancel()


@in_fake_time
async def test_endpoint_deregistration_treats_only_not_found_error_as_success() -> None:
    gone = Refused(Problem(ProblemCode.NOT_FOUND, "no such row"))
    answers = iter([Refused(Problem(ProblemCode.BUSY, "later")), gone])
    rows = over(ScriptedBus(identity_withdraw=lambda _: next(answers)))
    done = rows.withdraw(ID, lambda: None)
    running = asyncio.create_task(rows.run())
    await settle()
    assert rows.pending == 1
    await done.wait()
    assert rows.pending == 0
    running.cancel()


@in_fake_time
async def test_endpoint_deregistrations_complete_independently() -> None:
    bus = ScriptedBus(identity_withdraw=lambda message: AWAY if message.id == 8 else Revised(Revision(1)))
    rows = over(bus)
    finished: list[int] = []
    rows.withdraw(ID, lambda: finished.append(7))
    rows.withdraw(EndpointId(8), lambda: finished.append(8))
    running = asyncio.create_task(rows.run())
    await settle()
    assert (finished, rows.pending) == ([7], 1)
    running.cancel()


@in_fake_time
async def test_duplicate_endpoint_deregistration_joins_the_pending_one() -> None:
    rows = over(ScriptedBus(identity_withdraw=lambda _: Revised(Revision(1))))
    finished: list[int] = []
    first = rows.withdraw(ID, lambda: finished.append(1))
    assert rows.withdraw(ID, lambda: finished.append(2)) is first
    running = asyncio.create_task(rows.run())
    await first.wait()
    assert finished == [1]
    running.cancel()


POD = pod(7)
N2 = NodeName("n2")
ADDRESSES = {"n2.addresses-wait": lambda _: Empty()}


def known(*, complete: bool = True, stragglers: tuple[NodeName, ...] = ()) -> Realised:
    nodes = tuple(NodeRealised(NodeName(name), 1, 0.0) for name in ("node1", "n2"))
    return Realised(Revision(4), complete, nodes, stragglers)


@in_fake_time
async def test_identity_propagation_is_checked_once_but_ip_propagation_for_each_pod() -> None:
    bus = ScriptedBus(policy_known=lambda _: known(), **ADDRESSES)
    rows = over(bus)
    for _ in range(2):
        await rows.wait_propagated(POD, Revision(4), seconds=1)
    assert [call for call, _ in bus.asked] == ["policy.known", "n2.addresses-wait", "n2.addresses-wait"]
    asked = bus.asked[-1][1]
    assert isinstance(asked, AwaitAddresses)
    assert (asked.addresses, asked.identity) == (("10.1.0.2",), POD.identity)
    assert dict(rows.unaware) == {}
    rows.forget_propagation(POD.identity)
    await rows.wait_propagated(POD, Revision(9), seconds=1)
    assert bus.asked[-2][0] == "policy.known"


@in_fake_time
async def test_lagging_nodes_are_listed_until_they_learn_identity() -> None:
    answers = iter([known(complete=False, stragglers=(N2,)), known(), known()])
    waits: list[Empty | Unavailable] = [AWAY, Empty()]
    rows = over(ScriptedBus(policy_known=lambda _: next(answers), **{"n2.addresses-wait": lambda _: waits.pop(0)}))
    await rows.wait_propagated(POD, Revision(4), seconds=1)
    assert rows.unaware == {POD.identity: (N2,)}
    await rows.wait_propagated(POD, Revision(5), seconds=1)
    assert rows.unaware == {POD.identity: (N2,)}, "it has the policy, and not the address"
    await rows.wait_propagated(POD, Revision(5), seconds=1)
    assert dict(rows.unaware) == {}


@in_fake_time
async def test_identity_propagation_is_unknown_while_policy_component_is_down() -> None:
    rows = over(ScriptedBus(policy_known=lambda _: AWAY))
    await rows.wait_propagated(POD, Revision(4), seconds=1)
    assert rows.unaware == {POD.identity: ()}
    rows.forget_propagation(POD.identity)
    assert dict(rows.unaware) == {}
