"""Periodically checks whether a usable Envoy is installed, and reports that as ``Node.has_envoy``.

Envoy can therefore be installed without restarting the agent.
"""

import asyncio
from typing import Final

from cilia.contracts.tables import Node
from cilia.envoy.program import EnvoyProgram
from services.agent.core.node.registration import Registration

CHECK_SECONDS: Final = 15.0
RETRY_CHECKS: Final = 20
"""Checks between two reports while the node's row disagrees. An older ipam drops the field."""


class EnvoyPresence:
    """Looks for a program by its path, or by its name in PATH."""

    def __init__(self, program: str) -> None:
        self._name, self._program = program, EnvoyProgram()
        self._problem = self._program.check_now(program)
        self.is_installed = self._in_row = not self._problem
        self._checks_until_retry = 0

    def warnings(self) -> list[str]:
        """Return why an installed Envoy is unusable. A missing one is no problem by itself."""
        return [f"HTTP and TLS rules cannot be used: {self._problem}"] if self._problem and self._program.exists else []

    def set_node_row(self, row: Node) -> None:
        """Record the node's own row in the nodes table."""
        self._in_row = row.has_envoy

    async def check(self) -> bool:
        """Look for the program again, and return True if the result must be reported."""
        self._problem = await self._program.check(self._name)
        before, self.is_installed = self.is_installed, not self._problem
        self._checks_until_retry -= 1
        if self.is_installed == before and (self._in_row == before or self._checks_until_retry > 0):
            return False
        self._checks_until_retry = RETRY_CHECKS
        return True

    async def run(self, registration: Registration) -> None:
        """Report changes until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            if await self.check():
                registration.report_envoy(has_envoy=self.is_installed)
