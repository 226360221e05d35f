"""Applies the settings that CiliumNodeConfigs override on this node, when the agent starts.

They arrive with the node's row of the machines table. A starting agent requests that row before it
loads the data plane, so that a corrected object also reaches an agent that failed with the old one.
"""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.bus import open_bus
from cilia.bus.rpc.settings import format_value
from cilia.contracts.node_config import OVERRIDABLE
from cilia.contracts.workloads import MACHINES, Machine
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.configuration.config import settings_of, with_changes
from cilia.runtime.errors import BadConfig, Failure
from cilia.runtime.files.disk import read_or_set_aside
from cilia.table.subscriber import TableSubscriber
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.features.workloads.machine import MACHINE_FILE

log = logging.getLogger(__name__)

FETCH_SECONDS: Final = 2.0
"""How long a starting agent waits for its row before it uses the saved one."""


class FirstOverrides(Failure):
    """A new node has received overrides, so the agent starts again before it connects any pod."""

    def __init__(self, overrides: "NodeOverrides") -> None:
        super().__init__("a CiliumNodeConfig overrides the settings of this new node")
        self.overrides = overrides


class NodeOverrides(Subsystem):
    """The overrides with which the agent has started, and those that it should have now.

    Args:
        machine: The node's row; None if it is not known yet.

    Attributes:
        config: The settings with the overrides.
    """

    def __init__(self, base: Config, machine: Machine | None = None) -> None:
        self._base, self._is_known = base, machine is not None
        self.config, self._problems = _apply(base, machine or Machine())
        self._pending: list[str] = []

    @classmethod
    async def load(cls, base: Config) -> "NodeOverrides":
        """Return the current overrides, or the saved ones if the control plane does not respond."""
        if not base.kubernetes.enabled:
            return cls(base)
        saved = read_or_set_aside(Path(base.state_directory, MACHINE_FILE), msgspec.json.Decoder(Machine).decode)
        return cls(base, saved and (await _fetch(base) or saved))  # a new node has no certificate yet

    def observe(self, machine: Machine) -> None:
        """Compare a new row with the running settings.

        Raises:
            FirstOverrides: It is the node's first row, and changes its settings.
        """
        wanted, self._problems = _apply(self._base, machine)
        self._pending = [f"{name} = {value or 'empty'}" for name, value in _find_changes(wanted, self.config).items()]
        if self._pending and not self._is_known:
            raise FirstOverrides(NodeOverrides(self._base, machine))
        self._is_known = True

    def replaced_settings(self) -> dict[str, str]:
        """Return the value that each overridden setting would otherwise have."""
        return _find_changes(self._base, self.config)

    def warnings(self) -> Iterator[str]:
        """Yield the refused overrides, and the changes that need a restart."""
        yield from self._problems
        if self._pending:
            yield f"its CiliumNodeConfigs have changed; restart its agent to apply {', '.join(self._pending)}"


def _apply(config: Config, machine: Machine) -> tuple[Config, list[str]]:
    """Return the settings with all valid overrides, and why the others are refused."""
    problems = []
    for each in machine.overrides:
        source = f"CiliumNodeConfig {each.source}"
        try:
            if each.setting not in OVERRIDABLE.values():
                raise BadConfig(each.setting, each.value, reason="this agent does not permit overriding it")
            config = with_changes(config, {each.setting: each.value}, source)
        except BadConfig as error:
            problems.append(f"{source}: {each.setting} = {each.value} has no effect: {error.reason}")
    return config, problems


def _find_changes(config: Config, other: Config) -> dict[str, str]:
    """Return the values in ``config`` of the settings that differ in ``other``."""
    known = () if config is other else settings_of(Config)
    return {each.name: format_value(each.read(config)) for each in known if each.read(config) != each.read(other)}


async def _fetch(config: Config) -> Machine | None:
    async with open_bus(config.nats, cluster=config.cluster, name=f"agent.{config.node}") as bus:
        table = TableSubscriber(bus, MACHINES, [config.node])
        running = asyncio.create_task(table.run(), name="node overrides")
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(FETCH_SECONDS):
                    await table.wait_complete()
                    return table.rows(config.node).get(config.node)
        finally:
            await cancel_all(running)
    log.info("failed to fetch this node's CiliumNodeConfigs within %s s, using the saved ones", FETCH_SECONDS)
    return None
