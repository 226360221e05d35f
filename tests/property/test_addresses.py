"""Tests that no two pods ever share an address, despite lost or late messages, crashes and
removals.

The agents' real allocation and registration code runs against the real ipam over a fake etcd.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, cast

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.bus import Bus
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.ipam import Heartbeat, RegisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.subjects import Subjects
from cilia.contracts.tables import Endpoint, Node, Pool
from cilia.model.consistency import check_blocks, check_endpoints
from cilia.runtime.errors import NotRegistered, Refused, Unavailable
from cilia.store.kvstore import Reset, Txn, put
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.agent.base.errors import AgentError, UnknownBlock
from services.agent.core.node.pool import SPARE_SECONDS, Addresses, AddressPool, AddressRequest
from services.agent.core.node.registration import Registration
from services.identity.member import Member
from services.ipam.cache import IpamCache
from services.ipam.grants import BlockAllocator
from services.ipam.removal import NodeRemover
from services.ipam.requests import Requests
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.etcd import FakeEtcd
from tests.property.examples import examples

KEYS = Keys("test")
POOLS = {
    "default": Pool("10.1.0.0/24", 28, reserved=("10.1.0.16/30",), excluded=("10.1.0.37/32",)),
    "blue": Pool("10.2.0.0/28", 29, further=("10.3.0.0/27", "10.1.1.0/29"), excluded=("10.3.0.1/32",)),
}
NODES = tuple(NodeName(f"n{number}") for number in range(4))


class Replica:
    """Replica of ipam, which hears of etcd when chance has it."""

    def __init__(self, etcd: FakeEtcd, chance: Random) -> None:
        self.etcd, self.cache = etcd, IpamCache(KEYS)
        removal = NodeRemover(etcd, KEYS, self.cache, chance)
        self.calls = Requests(BlockAllocator(etcd, KEYS, self.cache, chance), removal, 30.0).calls
        self.catch_up()

    def catch_up(self) -> None:
        apply_events(self.cache, Reset(self.etcd.revision, tuple(self.etcd.records.values())), Unreadable())


class Line:
    """Bus that loses requests and answers, delivers late, and asks any replica."""

    def __init__(self, etcd: FakeEtcd, chance: Random) -> None:
        self.etcd, self.chance = etcd, chance
        self.replicas = [Replica(etcd, chance) for _ in range(2)]
        self.subjects, self.connected = Subjects("test"), True

    def on_reconnect(self, _listener: object) -> None:
        """Never break."""

    call, call_node = Bus.call, Bus.call_node

    async def request(self, subject: str, message: Any, _reply: object, timeout: float = 10.0) -> Any:
        fate = self.chance.random()
        await asyncio.sleep(self.chance.random() * 0.2)
        if fate < 0.1:
            raise Unavailable("ipam", "the request was lost")
        answer = await self._answer(subject.rpartition(".")[2], message)
        if fate < 0.2:
            raise Unavailable("ipam", "the answer was lost")
        await asyncio.sleep(self.chance.random() * 0.2)
        return answer

    async def _answer(self, call: str, message: Any) -> Any:
        if call == "heartbeat":
            return self._hear(message)
        replica = self.chance.choice(self.replicas)
        if self.chance.random() < 0.5:
            replica.catch_up()
        return await replica.calls[call][1](message)

    def _hear(self, beat: Heartbeat) -> Empty:
        found = self.etcd.records.get(KEYS.node(beat.node))
        if found is None or found.create_revision != beat.incarnation:
            raise NotRegistered(beat.node, beat.incarnation)
        return Empty()


class Agent:
    """Node's pods, with the pool and the registration of a real agent."""

    def __init__(self, name: NodeName, line: Line, directory: Path) -> None:
        self.name, self.line, self.file = name, line, directory / name
        self.pods: dict[EndpointId, Addresses] = {}
        self.ids = 0
        self.start()

    def start(self) -> None:
        """Begin anew, from what the disk has."""
        self.pool = AddressPool([4], now)
        self.pool.set_pools(POOLS, ["default"])
        for addresses in self.pods.values():
            with suppress(UnknownBlock):
                self.pool.claim(addresses)
        own = RegisterNode(self.name, f"192.0.2.{1 + NODES.index(self.name)}")
        bus = cast(Bus, self.line)
        self.registration = Registration(bus, own, self.pool, self.file, self._compare, _at_once)
        loops = self.registration.run, self.registration.request_blocks, self.registration.return_blocks
        self.tasks = [asyncio.create_task(loop()) for loop in loops]

    async def restart(self) -> None:
        await end(*self.tasks)
        self.start()

    async def create(self, wish: AddressRequest) -> None:
        """Connect a pod, as the agent does: an address, then its row."""
        async with asyncio.timeout(5):
            addresses = await self.registration.addresses(wish)
        self.ids += 1
        endpoint = EndpointId(self.ids)
        self.pods[endpoint] = addresses
        await self._publish(endpoint)

    async def delete(self, endpoint: EndpointId) -> None:
        await self.line.etcd.delete(KEYS.endpoint(self.name, endpoint))
        self.pool.release(self.pods.pop(endpoint))

    async def _compare(self, _revision: Revision) -> None:
        """Give up pods whose block is another's now, and publish the others again."""
        for endpoint, addresses in list(self.pods.items()):
            if self.pool.is_lost(addresses):
                await self.delete(endpoint)
            else:
                await self._publish(endpoint)

    async def _publish(self, endpoint: EndpointId) -> None:
        """Write a pod's row as the identity service does; a pod that is refused goes."""
        address = self.pods[endpoint].ipv4
        row = Endpoint(self.name, endpoint, Identity(300), address, namespace="shop", name=f"web-{endpoint}")
        written = put(KEYS.endpoint(self.name, endpoint), msgspec.json.encode(row))
        try:
            member = Member(KEYS, self.name, self.registration._membership.incarnation or Incarnation(1), [address])
            while True:
                outcome = await self.line.etcd.txn(Txn(member.conditions, (written,), (member.read,)))
                if outcome.succeeded:
                    return
                member.update_blocks(outcome)
        except Refused:
            await self.delete(endpoint)


async def _at_once(function: Any, *arguments: Any) -> None:
    function(*arguments)


def rows(etcd: FakeEtcd, prefix: str, kind: type[Any]) -> Sequence[Any]:
    return [msgspec.json.decode(etcd.value(key) or b"", type=kind) for key in etcd.keys(prefix)]


def check(etcd: FakeEtcd) -> int:
    """Compare with the model; return how many pods there are."""
    nodes, endpoints = rows(etcd, KEYS.nodes, Node), rows(etcd, KEYS.endpoints, Endpoint)
    given_out = [endpoint.ipv4 for endpoint in endpoints]
    assert len(set(given_out)) == len(given_out), sorted(given_out)
    assert not [*check_blocks(POOLS, nodes), *check_endpoints(POOLS, nodes, endpoints)]
    return len(endpoints)


def any_wish(chance: Random) -> AddressRequest:
    """Return a wish for any address, one of a pool, or a certain one, which may be impossible."""
    match chance.randrange(6):
        case 0:
            return AddressRequest(fixed={4: f"10.1.0.{chance.randrange(256)}"})
        case 1:
            return AddressRequest(pools={4: "blue"})
        case _:
            return AddressRequest()


async def act(agent: Agent, line: Line, chance: Random) -> None:
    """Do one thing to a node, or have one happen."""
    match chance.randrange(20):
        case 0:
            await agent.restart()
        case 1:
            removal = line.replicas[0].calls["unregister"][0]
            await line.request("ipam.unregister", removal(agent.name), None)
        case 2:
            for endpoint in list(agent.pods):
                await agent.delete(endpoint)
        case 3:
            await asyncio.sleep(chance.choice((1.0, 30.0, 2 * SPARE_SECONDS)))
        case 4 | 5 | 6 if agent.pods:
            await agent.delete(chance.choice(list(agent.pods)))
        case _:
            await agent.create(any_wish(chance))


@given(st.integers(0, 2**32))
@settings(max_examples=examples(5), deadline=None)
def test_no_two_pods_ever_share_an_ip(seed: int) -> None:
    @in_fake_time
    async def run() -> None:
        chance, etcd = Random(seed), FakeEtcd(now)
        for name, pool in POOLS.items():
            etcd.set(KEYS.pool(name), msgspec.json.encode(pool))
        line = Line(etcd, chance)
        with TemporaryDirectory() as directory:
            agents = [Agent(name, line, Path(directory)) for name in NODES]
            most = 0
            for _ in range(120):
                some = chance.sample(agents, 2)
                for outcome in await asyncio.gather(
                    *(act(each, line, chance) for each in some), return_exceptions=True
                ):
                    if outcome is not None and not isinstance(
                        outcome, Refused | Unavailable | AgentError | TimeoutError
                    ):
                        raise outcome
                most = max(most, check(etcd))
            assert most > len(agents), "hardly a pod was made"
            await end(*(task for agent in agents for task in agent.tasks))

    run()
