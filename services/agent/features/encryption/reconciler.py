"""Applies the cluster's desired encryption state to this node, and repairs external changes.

Each pass reads the kernel's state and writes only the differences. No WireGuard peer, route or
prefix is removed until the control plane's data has arrived completely. If a WireGuard device
cannot be created, traffic that needs the device is dropped.
"""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Final

from cilia.abi.enums import EncryptedKind
from cilia.contracts.encryption import DEVICES, Phase, Plan
from services.agent.base.address import Prefix, ip_to_int
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import VXLAN
from services.agent.base.datapath.loader.encryption import DatapathEncryption, wireguard_mtu
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.features.encryption.datapath import Datapath
from services.agent.features.encryption.desired import Members
from services.agent.features.encryption.devices import WireguardDevices
from services.agent.features.encryption.reverse_path import (
    assign_tunnel_address,
    is_asymmetric,
    loosen_filters,
    restore_filters,
)
from services.agent.features.encryption.routing import node_routing, remove_routing, tunnel_routing, write_routing
from services.agent.features.encryption.sources import PeerSources
from services.agent.features.wireguard.kernel import KernelDriver
from services.agent.features.wireguard.userspace import UserspaceDriver

MAX_NAMED: Final = 3


class EncryptionReconciler:
    """Writer of the node's encryption state.

    Attributes:
        enforced: The phase that the programs and their map enforce, with or without a device.
        revokes: The next pass must replace the node's keys.
        has_peers: The devices have their peers, so their keys can be published.
    """

    def __init__(self, config: Config, kernel: Kernel, sources: PeerSources, datapath: Datapath) -> None:
        self._config, self._kernel, self._sources, self._datapath = config, kernel, sources, datapath
        sockets = Path(config.state_directory) / "wireguard"
        driver = UserspaceDriver(config.wireguard_go, sockets) if config.wireguard_go else KernelDriver()
        self.devices = WireguardDevices(driver, has_ipv6=bool(config.ipv6))
        self.enforced = Phase.OFF
        self.revokes = False
        self.has_peers = False

    async def apply(self, plan: Plan) -> str:
        """Apply a plan; return what the node still waits for, or an empty string.

        Raises:
            DatapathError, OSError: The kernel refused a change.
        """
        step, run = plan.step, self._kernel.links.run
        lagging, members = self._sources.describe_missing_keys(plan), self._sources.members()
        self._sources.update_coverage(plan, members)
        prefixes = self._sources.prefixes()
        self.has_peers = False
        ready, failure = await self._ensure_devices(plan)
        if failure and step.sending_slot is None and not self._kernel.devices.encryption.port:
            raise failure
        await run(self._write_prefixes, step.phase, prefixes, members)
        await self._move_traffic(plan, members, set(ready.values()), has_prefixes=prefixes is not None)
        for slot in set(range(len(DEVICES))) - set(step.slots):
            await run(self.devices.remove, slot)
        silent = [
            node for slot in ready if members for node in await run(self.devices.write_peers, slot, plan, members)
        ]
        self.has_peers = members is not None
        if failure:
            raise failure
        if members is None or prefixes is None or not self._datapath.is_written:
            return "the agent has not yet applied the cluster's lists of nodes and address pools"
        if silent:
            more = f" and {len(silent) - MAX_NAMED} more" if len(silent) > MAX_NAMED else ""
            port = plan.port + step.slots[-1]
            return (
                f"no WireGuard handshake with {', '.join(silent[:MAX_NAMED])}{more}; check that UDP port {port} is open"
            )
        return lagging

    async def _move_traffic(
        self, plan: Plan, members: Members | None, wireguard: set[int], *, has_prefixes: bool
    ) -> None:
        """Write the routing and load the BPF programs. They enforce the step even if routing
        fails.
        """
        step, run, directory = plan.step, self._kernel.links.run, Path(self._config.state_directory)
        is_loose = is_asymmetric(step.phase, is_native=self._config.routing is RoutingMode.NATIVE)
        try:
            if is_loose and (vxlan := self._kernel.devices.vxlan):
                await run(assign_tunnel_address, vxlan)
                await run(loosen_filters, directory, {VXLAN, *self._kernel.devices.hooked_names} - {*DEVICES})
            if step.sending_slot is not None:
                row = self._sources.own_row
                await run(self._write_routing, plan, members, row.addresses if row else ())
        finally:
            await self._datapath.apply(DatapathEncryption.from_plan(plan), wireguard)
            self.enforced = step.phase if has_prefixes else self.enforced
        if step.sending_slot is None:
            await run(remove_routing)
        if not is_loose:
            await run(restore_filters, directory)

    async def _ensure_devices(self, plan: Plan) -> tuple[dict[int, int], OSError | None]:
        """Return the indexes of the working devices by slot, and the error of any other."""
        ready, failure, run = {}, None, self._kernel.links.run
        mtu = wireguard_mtu(self._kernel.devices.underlay_mtu_bytes)
        revokes, self.revokes = self.revokes, False
        for slot in plan.step.slots:
            try:
                await run(partial(self.devices.ensure, slot, plan.port + slot, mtu, replaces_key=revokes))
                ready[slot] = await run(ifindex, DEVICES[slot])
            except OSError as error:
                failure = error
                self.revokes |= revokes and slot in self.devices.states
        return ready, failure

    def _write_prefixes(self, phase: Phase, pods: Mapping[Prefix, int] | None, members: Members | None) -> None:
        wanted = dict(pods or {}) if phase is not Phase.OFF else {}
        if phase is Phase.NODES_STRICT and members:
            wanted |= {Prefix(ip_to_int(each)): EncryptedKind.NODE for each in self._sources.node_addresses()}
        self._datapath.write_prefixes(wanted, prunes=pods is not None and members is not None)

    def _write_routing(self, plan: Plan, members: Members | None, addresses: tuple[str, ...]) -> None:
        config, device = self._config, ifindex(DEVICES[plan.step.sending_slot or 0])
        parts = [tunnel_routing(config.vxlan_port, device, config.ipv4)]
        if plan.step.phase.includes(Phase.NODES_SENDING):
            own = [*filter(None, (config.ipv4, config.ipv6))]
            others = [each for each in addresses if ip_to_int(each) not in map(ip_to_int, own)]
            nodes = self._sources.node_addresses() if members else set()
            parts.append(
                node_routing(
                    device, own=own, nodes=nodes, port=plan.port, exempt_ports=plan.exempt_ports, exempt_sources=others
                )
            )
        write_routing(*parts, prunes=members is not None)
