"""Tests node registration with scripted responses and a fake clock."""

import asyncio
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from cilia.contracts.ids import Incarnation, Revision
from cilia.contracts.ipam import Granted, GrowBlocks, RegisterNode, ShrinkBlocks
from cilia.contracts.messages import Empty, Problem, ProblemCode, Revised
from cilia.contracts.tables import Pool
from cilia.runtime.errors import Refused, Unavailable
from services.agent.base.errors import AddressTaken, NodeDraining, PoolExhausted
from services.agent.core.node.pool import SPARE_SECONDS, AddressPool, AddressRequest
from services.agent.core.node.registration import Registration, SavedRegistration, read_membership, write_membership
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.agent.core.node.test_membership import AWAY, N1, REMOVED, answer
from tests.unit.agent.scripted_bus import HUNG_SECONDS, ScriptedBus

OWN = RegisterNode(N1, "192.0.2.1", pool="four", pool6="six")


class Ipam:
    """The ipam service: registers, hears heartbeats, grants blocks."""

    def __init__(self, bus: ScriptedBus) -> None:
        self.blocks: Iterator[str] = iter(["10.2.0.0/28", "10.3.0.0/28"])
        self.problem: Exception | None = None
        self.beat: Exception | None = None
        self.incarnations = 0
        bus.answers = {"ipam.register": self._register, "ipam.heartbeat": self._beat, "ipam.grow": self._grow}

    def _register(self, _request: RegisterNode) -> Any:
        if self.problem is not None:
            return self.problem
        self.incarnations += 1
        return answer(stale_seconds=30, incarnation=self.incarnations)

    def _beat(self, _beat: object) -> Any:
        beat, self.beat = self.beat, None
        return beat or Empty()

    def _grow(self, _request: GrowBlocks) -> Any:
        block = next(self.blocks, None)
        return Granted(block, Revision(2)) if block else Refused(Problem(ProblemCode.EXHAUSTED, "the pool is used up"))


async def at_once(function: Callable[..., None], *arguments: Any) -> None:
    """Run what would wait for the disk in a thread."""
    function(*arguments)


class Setting:
    """A node that registers, its ipam and its bus."""

    def __init__(self, directory: Path) -> None:
        self.bus = ScriptedBus()
        self.ipam = Ipam(self.bus)
        self.pool = AddressPool([4], now)
        self.registered_at: list[float] = []
        self.file = directory / "membership.json"
        self.registration = Registration(self.bus.as_bus(), OWN, self.pool, self.file, self._registered, at_once)
        self.tasks: list[asyncio.Task[None]] = []

    async def _registered(self, _revision: Revision) -> None:
        self.registered_at.append(now())

    def start(self, *loops: Callable[[], Any]) -> None:
        self.tasks += [asyncio.create_task(loop()) for loop in loops or (self.registration.run,)]

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


@in_fake_time
async def test_registering_node_gets_registration_id_and_pod_cidrs(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    assert not setting.registration.is_registered
    setting.start()
    assert await setting.registration.incarnation() == 1
    assert setting.registration.is_registered
    assert setting.pool.blocks == ("10.1.0.0/28",)
    assert read_membership(setting.file) == SavedRegistration(Incarnation(1), ("10.1.0.0/28",))
    assert (setting.registration.last_error, setting.registered_at) == ("", [0])
    await setting.stop()


@in_fake_time
async def test_node_sends_three_heartbeats_per_stale_timeout_starting_immediately(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await asyncio.sleep(60)
    beats = [at for call, at in zip(setting.bus.calls(), setting.bus.asked_at, strict=True) if call == "ipam.heartbeat"]
    assert 6 <= len(beats) <= 9
    assert all(8 <= late - early <= 10 for early, late in pairwise(beats))
    await setting.stop()


@in_fake_time
async def test_removed_node_reregisters_and_notifies_subsystems(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await asyncio.sleep(1)
    setting.ipam.beat = REMOVED
    await asyncio.sleep(20)
    assert await setting.registration.incarnation() == 2
    assert len(setting.registered_at) == 2
    again = [message for call, message in setting.bus.asked if call == "ipam.register"]
    assert [message.incarnation for message in again] == [0, 1]
    await setting.stop()


@in_fake_time
async def test_lost_heartbeats_do_not_trigger_reregistration(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await asyncio.sleep(1)
    setting.bus.answers["ipam.heartbeat"] = lambda _: AWAY
    await asyncio.sleep(3600)
    assert setting.registration.is_registered
    assert setting.registration.last_error == str(AWAY)
    setting.bus.answers["ipam.heartbeat"] = lambda _: Empty()
    await asyncio.sleep(12)
    assert (setting.registration.last_error, len(setting.registered_at)) == ("", 1)
    await setting.stop()


@in_fake_time
async def test_heartbeat_after_nats_reconnect_is_jittered(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await asyncio.sleep(1)
    beats = setting.bus.calls().count("ipam.heartbeat")
    for listener in setting.bus.listeners:
        listener()
    await settle()
    assert setting.bus.calls().count("ipam.heartbeat") == beats
    await asyncio.sleep(10 / 3)
    assert setting.bus.calls().count("ipam.heartbeat") == beats + 1
    await setting.stop()


@in_fake_time
async def test_pod_cidr_reassigned_to_other_node_is_not_used(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await setting.registration.incarnation()
    for _ in range(14):
        await setting.registration.addresses()
    setting.ipam.beat = REMOVED
    await asyncio.sleep(20)
    again = [message for call, message in setting.bus.asked if call == "ipam.register"][-1]
    assert again.blocks == ("10.1.0.0/28", "10.2.0.0/28")  # it says what it had, and didn't get all
    assert setting.pool.blocks == ("10.1.0.0/28",)
    assert read_membership(setting.file) == SavedRegistration(Incarnation(2), ("10.1.0.0/28",))
    await setting.stop()


@in_fake_time
async def test_node_registration_pauses_until_nats_reconnects(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.ipam.problem = AWAY
    setting.bus.connected, setting.bus.returns_after = False, 500.0
    setting.start()
    await asyncio.sleep(400)
    assert setting.bus.calls() == ["ipam.register"]
    setting.ipam.problem = None
    await setting.registration.incarnation()
    assert 500 < now() < 500.3
    await setting.stop()


@in_fake_time
async def test_rejected_node_registration_is_retried_and_last_error_is_shown(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.ipam.problem = Refused(Problem(ProblemCode.CONFLICT, "another node has this name"))
    setting.start()
    await asyncio.sleep(60)
    assert "another node has this name" in setting.registration.last_error
    assert 8 <= len(setting.bus.asked) <= 20
    setting.ipam.problem = None
    await asyncio.sleep(11)
    assert setting.registration.is_registered
    await setting.stop()


@in_fake_time
async def test_restarted_agent_registers_with_saved_registration_id_and_pod_cidrs(tmp_path: Path) -> None:
    write_membership(tmp_path / "membership.json", SavedRegistration(Incarnation(0xABC), ("10.9.0.0/28",)))
    setting = Setting(tmp_path)
    setting.start()
    await setting.registration.incarnation()
    asked = setting.bus.asked[0][1]
    assert (asked.incarnation, asked.blocks) == (0xABC, ("10.9.0.0/28",))
    await setting.stop()


@in_fake_time
async def test_failed_save_of_node_registration_file_is_retried(tmp_path: Path) -> None:
    setting = Setting(tmp_path / "away")
    setting.start()
    await setting.registration.incarnation()
    assert "failed to save the node's registration" in setting.registration.disk_error
    setting.file.parent.mkdir()
    await asyncio.sleep(30)
    assert setting.registration.disk_error == ""
    assert read_membership(setting.file) == SavedRegistration(Incarnation(1), ("10.1.0.0/28",))
    await setting.stop()


@pytest.mark.parametrize("text", ["", "{", "[]", None])
def test_unreadable_node_registration_file_is_treated_as_empty(tmp_path: Path, text: str | None) -> None:
    if text is not None:
        (tmp_path / "membership.json").write_text(text)
    assert read_membership(tmp_path / "membership.json") == SavedRegistration()


@in_fake_time
async def test_new_pod_cidr_is_requested_when_addresses_run_out(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await setting.registration.incarnation()
    given = [await setting.registration.addresses() for _ in range(30)]
    assert len(set(given)) == 30
    asked = [message for call, message in setting.bus.asked if call == "ipam.grow"]
    assert [(message.incarnation, message.pool) for message in asked] == [(1, "four"), (1, "four")]
    await setting.stop()


@in_fake_time
async def test_ipam_exhaustion_error_reaches_caller(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.ipam.blocks = iter(())
    setting.start()
    await setting.registration.incarnation()
    for _ in range(13):
        await setting.registration.addresses()
    with pytest.raises(PoolExhausted, match="the pool is used up"):
        await setting.registration.addresses()
    await setting.stop()


@in_fake_time
async def test_concurrent_ip_allocations_share_one_pod_cidr_request(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    await settle()
    setting.start()
    await setting.registration.incarnation()
    for _ in range(13):
        await setting.registration.addresses()
    given = await asyncio.gather(*(setting.registration.addresses() for _ in range(10)))
    assert len(set(given)) == 10
    assert setting.bus.calls().count("ipam.grow") == 1
    await setting.stop()


@in_fake_time
async def test_new_pod_cidr_is_requested_before_last_address_is_used(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start(setting.registration.run, setting.registration.request_blocks)
    await setting.registration.incarnation()
    for _ in range(6):
        await setting.registration.addresses()
    await settle()
    assert setting.pool.blocks == ("10.1.0.0/28", "10.2.0.0/28")
    await setting.stop()


@in_fake_time
async def test_rejected_pod_cidr_request_is_not_retried_immediately(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.bus.answers["ipam.grow"] = lambda _: Unavailable("ipam", "no answer")
    setting.start(setting.registration.run, setting.registration.request_blocks)
    await setting.registration.incarnation()
    for _ in range(9):
        await setting.registration.addresses()
        await settle()
    assert setting.bus.calls().count("ipam.grow") == 1
    await setting.stop()


@in_fake_time
async def test_idle_pod_cidr_release_is_retried_until_acknowledged(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.ipam.blocks = iter(["10.2.0.0/26", "10.3.0.0/26"])
    answers = iter([AWAY, AWAY, Revised(Revision(9))])
    setting.bus.answers["ipam.shrink"] = lambda _: next(answers)
    setting.start(setting.registration.run, setting.registration.return_blocks)
    await setting.registration.incarnation()
    taken = [await setting.registration.addresses() for _ in range(80)]
    for each in taken:
        setting.pool.release(each)
    await asyncio.sleep(SPARE_SECONDS + 100)
    asked = [message for call, message in setting.bus.asked if call == "ipam.shrink"]
    assert asked == [ShrinkBlocks(N1, "10.3.0.0/26")] * 3
    assert setting.pool.blocks == read_membership(setting.file).blocks == ("10.1.0.0/28", "10.2.0.0/26")
    await setting.stop()


@in_fake_time
async def test_a_drained_node_takes_no_new_pods(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await setting.registration.incarnation()
    setting.registration.draining = True
    with pytest.raises(NodeDraining, match="cilia node undrain node1"):
        await setting.registration.addresses()
    await setting.stop()


@in_fake_time
async def test_static_pod_ip_requests_its_cidr_or_reports_the_node_owning_it(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.start()
    await setting.registration.incarnation()
    assert await setting.registration.addresses(AddressRequest(fixed={4: "10.2.0.7"})) == ("10.2.0.7", "")
    asked = [message for call, message in setting.bus.asked if call == "ipam.grow"]
    assert asked == [GrowBlocks(N1, Incarnation(1), "four", ("10.1.0.0/28",), "10.2.0.7")]
    theirs = Refused(Problem(ProblemCode.CONFLICT, "its block is that of node n2"))
    setting.bus.answers["ipam.grow"] = lambda _: theirs
    with pytest.raises(AddressTaken, match="node n2"):
        await setting.registration.addresses(AddressRequest(fixed={4: "10.9.0.7"}))
    await setting.stop()


def test_stale_ipam_response_does_not_undo_node_drain(tmp_path: Path) -> None:
    registration = Registration(ScriptedBus().as_bus(), OWN, AddressPool([4]), tmp_path / "x", _ignore, at_once)
    registration.record_draining(draining=True, sequence=9)
    registration.record_draining(draining=False, sequence=8)
    assert registration.draining
    registration.record_draining(draining=False, sequence=10)
    assert not registration.draining


async def _ignore(_revision: Revision) -> None:
    """Nobody hears of the registration."""


@in_fake_time
async def test_pod_ip_allocation_waits_until_pool_config_is_known(tmp_path: Path) -> None:
    setting, before = Setting(tmp_path), Pool("10.1.0.0/16", 28)
    setting.pool.set_pools({"four": before}, ["four"])
    setting.start()
    await setting.registration.incarnation()
    wish = AddressRequest(fixed={4: "10.2.0.5"})
    with pytest.raises(PoolExhausted, match=r"not yet received the address pool that contains 10\.2\.0\.0/28"):
        await setting.registration.addresses(wish)
    setting.ipam.blocks = iter(["10.2.0.0/28"])  # a grant that the node doesn't say it knows
    creation = asyncio.create_task(setting.registration.addresses(wish))
    await asyncio.sleep(1)
    assert not creation.done()
    grown = Pool("10.1.0.0/16", 28, excluded=("10.2.0.5/32",), further=("10.2.0.0/16",))
    setting.pool.set_pools({"four": grown}, ["four"])
    setting.registration.pools_heard.notify()
    with pytest.raises(AddressTaken, match="the address pool excludes it"):
        await creation
    await setting.stop()


@in_fake_time
async def test_node_reregisters_if_it_loses_a_pod_cidr_during_registration(tmp_path: Path) -> None:
    setting = Setting(tmp_path)
    setting.registration.record_blocks((), sequence=1000)
    setting.start()
    await setting.registration.incarnation()
    assert setting.bus.calls().count("ipam.register") == 2
    await setting.stop()


@in_fake_time
async def test_pod_that_needs_a_pod_cidr_does_not_wait_for_the_background_retry(tmp_path):
    setting = Setting(tmp_path)
    answers = iter([AWAY, Granted("10.2.0.0/26", Revision(2))])
    setting.bus.answers["ipam.grow"] = lambda _: next(answers)
    setting.start(setting.registration.run, setting.registration.request_blocks)
    await setting.registration.incarnation()
    for _ in range(setting.pool.free(4)):
        await setting.registration.addresses()
    await settle()
    started = now()
    await setting.registration.addresses()
    assert (now(), setting.pool.blocks[-1]) == (started, "10.2.0.0/26")
    await setting.stop()


def test_membership_file_with_invalid_utf8_is_set_aside(tmp_path: Path) -> None:
    (tmp_path / "membership.json").write_bytes(b'{"incarnation": 1, "blocks": ["\xff"]}')
    assert read_membership(tmp_path / "membership.json") == SavedRegistration()
    assert (tmp_path / "membership.json.damaged").exists()


@pytest.mark.parametrize("is_released", [True, False])
@in_fake_time
async def test_docker_subnet_is_returned_only_when_unused_also_without_a_request(
    tmp_path: Path, is_released: bool
) -> None:
    setting, subnet = Setting(tmp_path), "172.20.0.0/24"
    registration, pool = setting.registration, setting.pool
    setting.bus.answers["ipam.subnet"] = lambda _: Granted(subnet, Revision(8))
    setting.bus.answers["ipam.shrink"] = lambda _: Revised(Revision(9))
    pool.set_pools({"default": Pool("10.1.0.0/16", 28), "docker_a": Pool(subnet, 24)}, ["default"])
    setting.start(registration.run, registration.return_blocks)
    await registration.incarnation()
    await registration.claim_subnet(subnet)
    await registration.release_subnets(kept=[subnet])
    taken = await registration.addresses(AddressRequest(fixed={4: "172.20.0.2"}))
    await registration.release_subnets(kept=[])
    assert (pool.subnets(), pool.free(4)) == ({subnet: True}, 13)
    pool.release(taken)
    await (registration.release_subnets(kept=[]) if is_released else asyncio.sleep(SPARE_SECONDS + 100))
    assert read_membership(setting.file).blocks == ("10.1.0.0/28",)
    assert setting.bus.calls().count("ipam.shrink") == 1
    await setting.stop()


@in_fake_time
async def test_block_and_subnet_are_granted_if_hung_replica_gets_every_request_until_nats_drops_it(tmp_path):
    setting, subnet = Setting(tmp_path), "172.20.0.0/24"
    setting.bus.answers["ipam.subnet"] = lambda _: Granted(subnet, Revision(8))
    setting.pool.set_pools({"default": Pool("10.0.0.0/8", 28), "docker_a": Pool(subnet, 24)}, ["default"])
    setting.start()
    await setting.registration.incarnation()
    setting.bus.hung_until = now() + HUNG_SECONDS
    await setting.registration.addresses(AddressRequest(fixed={4: "10.2.0.5"}))
    setting.bus.hung_until = now() + HUNG_SECONDS
    await setting.registration.claim_subnet(subnet)
    assert set(setting.pool.blocks) == {"10.1.0.0/28", "10.2.0.0/28", subnet}
    await setting.stop()


@in_fake_time
async def test_block_request_that_timed_out_is_not_repeated_without_nats(tmp_path):
    setting = Setting(tmp_path)
    setting.start()
    await setting.registration.incarnation()
    setting.bus.hung_until, setting.bus.connected = now() + HUNG_SECONDS, False
    with pytest.raises(AddressTaken, match="is unavailable"):
        await setting.registration.addresses(AddressRequest(fixed={4: "10.2.0.5"}))
    assert setting.bus.calls().count("ipam.grow") == 1
    await setting.stop()
