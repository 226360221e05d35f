"""Loop that keeps the data plane in step with the host's devices, addresses, MTU and sysctls.

The kernel reports changes of devices, addresses, forwarding and IPsec policies. Forwarding and
IPsec policies are also checked every ``drift_seconds``, because the kernel does not report every
change.
"""

import asyncio
import logging
from collections.abc import Sequence, Set
from typing import Final

from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.notify import Broadcast, Signal, Wakeup
from cilia.runtime.netlink.tc import TcBlocks
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import check_interval
from services.agent.base.datapath.loader.devices import NodeDevices, ensure_devices, reapply_host_settings, set_gateways
from services.agent.base.datapath.loader.encryption import DatapathEncryption
from services.agent.base.datapath.loader.programs import Programs
from services.agent.base.datapath.loader.uplinks import POD_DEVICE
from services.agent.base.datapath.netlink.notifications import (
    RTM_NEWNETCONF,
    Monitor,
    Subject,
    changes_rp_filter,
    link_name,
    turns_off_forwarding,
)
from services.agent.base.datapath.netlink.worker import Worker
from services.agent.base.datapath.netlink.xfrm import NETLINK_XFRM, XFRMGRP_POLICY
from services.agent.base.errors import AgentError

log = logging.getLogger(__name__)

DEBOUNCE_SECONDS: Final = 0.05
"""Pause after an update, because a device that comes up causes several notices."""


class HostWatch:
    """The node's current devices.

    Attributes:
        gateways: Addresses that ``cilia_host`` must keep.
        updated: Emitted after each update. The kernel may have deleted routes meanwhile, even if
            the devices look the same.
        ipsec_changed: Emitted as soon as the kernel reports a change of its IPsec policies.
    """

    def __init__(
        self, config: Config, devices: NodeDevices, *, blocks: TcBlocks, programs: Programs, links: Worker
    ) -> None:
        self.devices = devices
        self.gateways: Sequence[str] = ()
        self.updated, self.ipsec_changed = Signal[[]](), Signal[[]]()
        self._config, self._blocks, self._programs, self._links = config, blocks, programs, links
        self._wakeup = Wakeup()
        self._has_changed = False
        self._failure = ""
        self._encryption = devices.encryption
        self._begun = self._finished = 0
        """Numbers of the latest update that began, and of the latest that ended."""
        self._updated = Broadcast()

    async def set_encryption(self, encryption: DatapathEncryption, wireguard: Set[int]) -> None:
        """Wait until the programs enforce ``encryption`` and are attached to these devices.

        Raises:
            OSError: The kernel refused. The loop keeps retrying.
        """
        self._encryption = encryption
        is_current = self._begun == self._finished and not self._failure
        if is_current and self.devices.encryption == encryption and wireguard <= set(self.devices.wireguard):
            return
        begun = self._begun
        self._record_change()
        await self._updated.wait_until(lambda: self._finished > begun)
        if self._failure:
            raise OSError(self._failure)

    def errors(self) -> tuple[str, ...]:
        """Return what is wrong with the host, or what could not be applied."""
        return *self.devices.problems, self._failure

    async def watch(self) -> None:
        """Note changes of addresses, and of devices other than those of pods, until cancelled."""
        with Monitor(
            Subject.LINKS | Subject.ADDRESSES, ignores=lambda notice: bool(POD_DEVICE.fullmatch(link_name(notice)))
        ) as notifications:
            self._record_change()  # for changes since the agent's start
            await notifications.watch(self._record_change)

    async def watch_sysctls(self) -> None:
        """Note when forwarding is turned off, until cancelled."""
        with Monitor(Subject.NETCONF, RTM_NEWNETCONF, lambda notice: not turns_off_forwarding(notice)) as notifications:
            await notifications.watch(self._wakeup.set)

    async def watch_rp_filter(self) -> None:
        """Note changes of rp_filter, which must stay loose on WireGuard devices. Never returns."""
        with Monitor(
            Subject.NETCONF, RTM_NEWNETCONF, lambda notice: not (self.devices.wireguard and changes_rp_filter(notice))
        ) as notifications:
            await notifications.watch(self._record_change)

    async def watch_ipsec(self) -> None:
        """Note changes of IPsec policies, until cancelled."""
        try:
            with Monitor(XFRMGRP_POLICY, protocol=NETLINK_XFRM) as notifications:
                await notifications.watch(self._record_ipsec_change)
        except OSError as error:
            log.info("failed to watch IPsec policies, will poll them instead (setting 'drift_seconds'): %s", error)
        await asyncio.Event().wait()

    def _record_ipsec_change(self) -> None:
        self.ipsec_changed.emit()
        self._wakeup.set()

    def _record_change(self) -> None:
        self._has_changed = True
        self._wakeup.set()

    async def run(self) -> None:
        """Apply each change of the host, and retry after a failure, until cancelled."""
        while True:
            await self._wakeup.wait(check_interval(self._config.drift_seconds, has_problem=any(self.errors())))
            is_due, self._has_changed = self._has_changed or any(self.errors()), False
            try:
                if is_due or await self._links.run(reapply_host_settings, self._config, self.devices):
                    await self._update()
                self._failure = ""
            except (AgentError, DatapathError, OSError) as error:
                failure = f"failed to apply a change of the host's devices, will retry: {error}".partition("\n")[0]
                if failure != self._failure:
                    log.error("%s", failure)
                self._failure = failure
            self._finished = self._begun
            self._updated.notify()
            await asyncio.sleep(DEBOUNCE_SECONDS)

    async def _update(self) -> None:
        self._begun += 1
        devices = await self._links.run(ensure_devices, self._config, self._blocks, self.devices, self._encryption)
        before, self.devices = self.devices, devices
        if devices != before or self._failure:
            await self._links.run(self._programs.set_devices, devices)
            log.info(
                "updated the data plane because the host's network devices changed",
                extra={"uplinks": devices.hooked_names, "mtu": devices.mtu_bytes},
            )
        if self.gateways:
            await self._links.run(set_gateways, devices.host, self.gateways)
        self.updated.emit()
