"""An agent that follows the encryption plan over the bus, without a kernel."""

import asyncio
import base64
import secrets

from cilia.bus import Bus
from cilia.bus.rpc.calls import serve_node
from cilia.contracts.encryption import (
    DEFAULT_PORT,
    NodeEncryption,
    Phase,
    Plan,
    PublishKeys,
    SyncEncryption,
    TrialResult,
)
from cilia.contracts.ipam import Registered
from cilia.contracts.messages import Empty
from cilia.contracts.tables import WireguardKey


def new_key(slot: int = 0) -> WireguardKey:
    return WireguardKey(slot, base64.b64encode(secrets.token_bytes(32)).decode(), DEFAULT_PORT + slot)


class EncryptingAgent:
    def __init__(self, bus: Bus, registered: Registered) -> None:
        self.bus, self.name, self.incarnation = bus, registered.node.name, registered.incarnation
        self.plans = [Plan()]
        self.keys: dict[int, WireguardKey] = {}
        self.has_wireguard = True
        self.trial: TrialResult | None = None
        """The result of each trial. None imitates a release that runs no trials."""
        self.thawed = asyncio.Event()
        self.thawed.set()

    async def run(self) -> None:
        calls = {"encryption-sync": (SyncEncryption, self._sync), "encryption-plan": (Empty, self._plan)}
        await serve_node(self.bus, self.name, {"status": (Empty, self._status), **calls}, concurrency=1)

    async def publish(self, keys: tuple[WireguardKey, ...] | None) -> Plan:
        subject = self.bus.subjects.request("ipam", "encryption-keys")
        return await self.bus.request(subject, PublishKeys(self.name, self.incarnation, keys, self.plans[-1]), Plan)

    async def _plan(self, _: Empty) -> Plan:
        return self.plans[-1]

    async def _status(self, _: Empty) -> Empty:
        return Empty()

    async def _sync(self, request: SyncEncryption) -> NodeEncryption:
        await self.thawed.wait()
        plan = await self.publish(None)
        if not self.has_wireguard and plan.step.phase is not Phase.OFF:
            return NodeEncryption(waiting="the kernel lacks WireGuard")
        if plan.version != self.plans[-1].version:
            self.keys = {slot: self.keys.get(slot) or new_key(slot) for slot in plan.step.slots}
            await self.publish(tuple(self.keys.values()))
            self.plans.append(plan)
        return NodeEncryption(plan.version, plan.step, trial=self.trial if request.trial else None)
