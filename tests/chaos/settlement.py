"""Checks after each chaos round that the cluster has recovered and has the requested state."""

import asyncio
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Endpoint, PolicyObject
from cilia.store.kvstore import Record
from cilia.store.replica.marks import Marks, Step
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_tcp
from laboratory.wait import wait_until, wait_while
from tests.chaos.journal import Violation
from tests.chaos.policies import NAMESPACE, rule_of
from tests.chaos.traffic import ATTEMPT_SECONDS, PORT
from tests.chaos.world import WATCHED, Client, Rule, World
from tests.cluster.convergence import converge, read_etcd

HEALING_SECONDS: Final = 120.0


@dataclass(frozen=True, slots=True)
class Settlement:
    """Comparison of a cluster with what was asked of it."""

    cluster: LocalCluster
    world: World
    is_idle: Callable[[], bool]
    """Tells whether every change that was wanted is done."""

    async def settle(self) -> None:
        """Wait until all is well, and compare; afterwards everything is certain.

        Raises:
            Violation, NotInTime: Something was lost or reversed, or doesn't heal.
        """
        await wait_while(self._problems, seconds=HEALING_SECONDS)
        await wait_until(self._is_imported, seconds=HEALING_SECONDS)
        await self._compare_rules()
        await wait_until(self._has_recovered, seconds=HEALING_SECONDS)
        await wait_until(self.is_idle, seconds=HEALING_SECONDS)
        await converge(self.cluster)
        for group, rule in (await self._compare_rules()).items():
            self.world.rules[group].enforce(rule)
        await wait_while(self._wrong_rows, seconds=HEALING_SECONDS)
        await asyncio.gather(*(self._compare_flows(each) for each in self.world.clients if each.pod is not None))
        self.world.settle()

    async def _problems(self) -> dict[str, str]:
        found = await asyncio.to_thread(self.cluster.problems)
        return {name: problem for name, problem in found.items() if problem}

    async def _has_recovered(self) -> bool:
        """Give up the applied objects that an empty etcd has lost, and check that nodes go on."""
        keys = Keys(self.cluster.layout.name)
        marks = Marks(keys, (each for each in await read_etcd(self.cluster) if each.key.startswith(keys.histories)))
        if marks.is_before(Step.RELEASED):
            cilia = Policies(self.cluster).cilia
            if lost := re.findall(r"waiting for (applied[\w-]*):", (await asyncio.to_thread(cilia, "status")).stdout):
                await asyncio.to_thread(cilia, "recovery", "skip", *lost)
        return not marks.is_before(Step.RELEASED)

    async def _is_imported(self) -> bool:
        return WATCHED.items() <= (await self._stored_rules()).items()

    async def _stored_rules(self) -> dict[int, Rule]:
        keys = Keys(self.cluster.layout.name)
        records = {record.key: record for record in await read_etcd(self.cluster)}
        return {
            group: _rule(records.get(keys.policy(f"CiliumNetworkPolicy/{NAMESPACE}/group-{group}")))
            for group in self.world.rules
        }

    async def _compare_rules(self) -> dict[int, Rule]:
        """Compare the stored policies with those that were accepted, and return them."""
        found = await self._stored_rules()
        for group, rule in found.items():
            if rule not in (accepted := self.world.rules[group].stored):
                raise Violation(f"group {group} admits {rule} in etcd; accepted was {' or '.join(accepted)}")
        return found

    async def _wrong_rows(self) -> list[str]:
        """Return the endpoints that etcd has too much, and those that it lacks, in words."""
        prefix = Keys(self.cluster.layout.name).endpoints
        rows = [
            msgspec.json.decode(each.value, type=Endpoint)
            for each in await read_etcd(self.cluster)
            if each.key.startswith(prefix)
        ]
        pods = [*self.world.servers.values(), *(each.pod for each in self.world.clients if each.pod is not None)]
        found = Counter((f"{each.namespace}/{each.name}", str(each.node), each.ipv4, each.ipv6) for each in rows)
        wanted = Counter((each.name, each.node, each.ipv4, each.ipv6) for each in pods)
        return [f"{each} has no row" for each in wanted - found] + [f"{each} is no pod" for each in found - wanted]

    async def _compare_flows(self, client: Client) -> None:
        """Wait until a client reaches its server, or doesn't, as the stored rule says."""
        (rule,), (role,) = self.world.rules[client.group].stored, client.role.stored
        client.role.enforce(role)

        async def is_right(address: str) -> bool:
            assert client.pod is not None
            return await reaches_tcp(client.pod, address, PORT, seconds=ATTEMPT_SECONDS) is rule.admits(role)

        for address in self.world.servers[client.group].addresses:
            await wait_until(partial(is_right, address), seconds=HEALING_SECONDS)


def _rule(record: Record | None) -> Rule:
    """Return the rule that a stored policy is; none at all admits everybody."""
    if record is None:
        return Rule.ALL
    return rule_of(msgspec.json.decode(record.value, type=PolicyObject).document)
