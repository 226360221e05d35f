"""Attachment of the gateway's programs, and the agent's subsystem on a real kernel."""

import asyncio
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import AsyncMock

from msgspec.structs import replace

from cilia.abi import maps
from cilia.contracts.egress import EgressPolicy, ServedGroup
from cilia.kernel.datapath.links import BEFORE_ALL, AttachType, ensure_attached
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.netlink.tc import EGRESS_HANDLE, HANDLE, Side, TrafficControl
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import R, W
from services.agent.base.datapath.loader.attachments import FROM_OVERLAY, AttachPoint
from services.agent.base.datapath.loader.egress_hooks import PORTS_MAP, drop_egress_hooks
from services.agent.core.conntrack.settings import TimeoutConfig
from services.agent.features.egress.gateway.subsystem import CHECK_SECONDS, EgressGateway
from services.agent.features.egress.policies import EgressReport
from tests.bpf.egress_nat.network import HAS_TCX, OWN
from tests.bpf.host.machine import SECONDS, configure

MISPLACED = ["egress_overlay on cilia_vxlan was missing or out of order"]


def test_connection_survives_new_programs_and_larger_maps(private_gateway):
    gateway = private_gateway
    port = gateway.send(tcp(R, W)).sport
    gateway.hooks.close()
    gateway.config = replace(gateway.config, maps=replace(gateway.config.maps, nat=1000))
    assert gateway.repair() == []
    assert gateway.hooks.objects.max_entries(PORTS_MAP) == 500
    assert gateway.send(tcp(R, W, flags="A")).sport == port


def test_gateway_program_moves_before_a_main_program_that_was_attached_again(private_gateway, pins):
    gateway = private_gateway
    vxlan, main = gateway.devices.vxlan, gateway.hooks.objects.program("egress_uplink")
    with gateway.namespace.inside(), TrafficControl() as control:
        if HAS_TCX:
            pin = pins / AttachPoint(FROM_OVERLAY, Side.INGRESS, vxlan).pin
            ensure_attached(pin, main, AttachType.TCX_INGRESS, vxlan, BEFORE_ALL).close()
            assert (gateway.repair(), gateway.repair()) == (MISPLACED, [])
            drop_egress_hooks(pins, control)
            gateway.repair(has_links=False)
        control.replace_filter(vxlan, Side.INGRESS, main.fileno(), FROM_OVERLAY)
        assert (gateway.repair(has_links=False), gateway.repair(has_links=False)) == (MISPLACED, [])
        assert [each.handle for each in control.list_filters(vxlan, Side.INGRESS)] == [EGRESS_HANDLE, HANDLE]
        assert gateway.send(tcp(R, W)).payload.src == gateway.address

        gateway.hooks.is_wanted = True
        gateway.hooks.adopt(replace(gateway.config, egress_gateway=False), SimpleNamespace(maps={maps.NAT.name: 0}))
        assert [each.handle for each in control.list_filters(vxlan, Side.INGRESS)] == [HANDLE]
        assert [each.name for each in pins.glob("cilia_*")] == [maps.NAT.name]


class FakeKernel:
    def __init__(self, gateway):
        self._gateway, self.links, self.readers = gateway, self, self
        self.host = SimpleNamespace(updated=Signal(), ipsec_changed=Signal())
        self.egress_hooks, self.devices = gateway.hooks, gateway.devices

    async def run(self, function, *arguments):
        with self._gateway.namespace.inside():
            return function(*arguments)

    async def set_egress_hooks(self, *, is_wanted):
        self.egress_hooks.is_wanted = is_wanted
        await self.run(self._gateway.repair if is_wanted else self.egress_hooks.detach)


async def test_subsystem_follows_carrier_and_routes_and_leaves_nothing_after_the_last_policy(private_gateway, pins):
    gateway, kernel = private_gateway, FakeKernel(private_gateway)
    policy = EgressPolicy("partner", destinations=("0.0.0.0/0",), groups=(replace(OWN, interface="eth1"),))
    policies = SimpleNamespace(changed=Signal(), reporting=Signal(), is_known=True, policies={"partner": policy})
    conntrack = SimpleNamespace(timeouts=TimeoutConfig(), sweep_seconds=30)
    subsystem, ready = await kernel.run(EgressGateway, gateway.config, kernel, policies, conntrack, AsyncMock()), []
    subsystem.ready.subscribe(ready.append)

    async def expect(served):
        while True:
            policies.reporting.emit(report := EgressReport())
            if report == EgressReport(served=served):
                return
            await asyncio.sleep(0.01)

    with closing(subsystem):
        async with asyncio.timeout(6 * SECONDS), asyncio.TaskGroup() as group:
            tasks = [group.create_task(loop()) for loop in subsystem.loops().values()]
            policies.changed.emit()
            await expect({OWN.id: ServedGroup(("203.0.113.5",))})
            configure(gateway.world.namespace, "link set gw1eth1 down")
            kernel.host.updated.emit()
            await expect({OWN.id: ServedGroup(problem="eth1 has no carrier")})
            policies.policies = {"partner": replace(policy, groups=(replace(OWN, interface="eth0"),))}
            policies.changed.emit()
            await expect({OWN.id: ServedGroup((gateway.address, "2001:db8::11"))})
            gateway.send(tcp(R, W))
            configure(gateway.namespace, "route delete default")
            kernel.host.updated.emit()
            problem = f"the routes from {gateway.address} to the destinations are gone"
            await expect({OWN.id: ServedGroup(("2001:db8::11",), problem)})
            policies.policies = {}
            policies.changed.emit()
            await expect({})
            for task in tasks:
                task.cancel()
    assert ready == [{OWN.id}, set(), {OWN.id}, set()]
    assert (gateway.nat.items(), list(pins.glob("*egress*"))) == ([], [])


async def test_new_ipsec_policy_stops_a_group_at_once_while_the_programs_are_reloaded(private_gateway):
    """The host's first IPsec policy causes that reload, which occupies the thread for devices."""
    gateway, kernel = private_gateway, FakeKernel(private_gateway)
    policy = EgressPolicy("partner", destinations=("0.0.0.0/0",), groups=(OWN,))
    policies = SimpleNamespace(changed=Signal(), reporting=Signal(), is_known=True, policies={"partner": policy})
    conntrack = SimpleNamespace(timeouts=TimeoutConfig(), sweep_seconds=30)
    subsystem = await kernel.run(EgressGateway, gateway.config, kernel, policies, conntrack, AsyncMock())
    ready = asyncio.Queue()
    subsystem.ready.subscribe(ready.put_nowait)
    with closing(subsystem):
        async with asyncio.timeout(6 * SECONDS), asyncio.TaskGroup() as group:
            task = group.create_task(subsystem.loops()["egress gateway"]())
            policies.changed.emit()
            assert await ready.get() == {OWN.id}
            kernel.links = SimpleNamespace(run=lambda *_: asyncio.Event().wait())
            configure(gateway.namespace, f"xfrm policy add dst {W.address} dir out action block")
            kernel.host.ipsec_changed.emit()
            assert await asyncio.wait_for(ready.get(), CHECK_SECONDS / 2) == set()
            task.cancel()
