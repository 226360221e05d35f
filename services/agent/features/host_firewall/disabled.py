"""The parts of the host firewall that every agent has: its metric, and the stand-in that runs while
the setting ``host_firewall`` is off.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.host_policy import (
    AGENT_HOST_FIREWALL,
    POLICY_HOST_REPORT,
    HostFirewall,
    HostReport,
    HostState,
    InspectHost,
)
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem

log = logging.getLogger(__name__)

FIREWALL_FILE: Final = "host-firewall.json"
COPIES_FILE: Final = "host-versions.json"
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 1.0, 300.0


class DisabledHostFirewall(Subsystem):
    """Says that the firewall is off, and withdraws what an earlier agent has confirmed."""

    def __init__(self, config: Config, bus: Bus) -> None:
        self._node, self._bus = config.node, bus
        self._file = Path(config.state_directory) / FIREWALL_FILE

    def calls(self) -> Calls:
        """Return the call behind ``explain`` and ``apply``."""
        return AGENT_HOST_FIREWALL.handled_by(self._inspect)

    def loops(self) -> dict[str, Loop]:
        """Return a loop only if the node has had a host policy."""
        return {"host firewall": self._withdraw} if self._file.exists() else {}

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of the state."""
        register_state(metrics, lambda: HostState.OPEN)

    async def _inspect(self, _request: InspectHost) -> HostFirewall:
        return HostFirewall(is_enabled=False)

    async def _withdraw(self) -> None:
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        report = HostReport(self._node, HostState.SUSPENDED, reason="the agent's setting host_firewall is off")
        while self._file.exists():
            await self._bus.wait_connected()
            try:
                with suppress(Refused):  # the policy component's switch is off too
                    await self._bus.call(POLICY_HOST_REPORT, report)
                self._file.with_name(COPIES_FILE).unlink(missing_ok=True)
                self._file.unlink(missing_ok=True)
            except (Unavailable, OSError) as error:
                log.info("failed to report that the host firewall is off, will retry: %s", error)
                await backoff.sleep()
        await asyncio.Event().wait()


def register_state(metrics: Metrics, read: Callable[[], HostState]) -> None:
    """Register the gauge of the node's state."""
    metrics.gauges(
        "cilia_host_firewall_state",
        "1 for the current state of the node's host policy, and 0 for the other states",
        lambda: [({"state": each.value}, int(each is read())) for each in HostState if each is not HostState.UNKNOWN],
    )
