"""Periodically checks whether Envoy is installed, and reports changes as ``Node.has_envoy``.

Envoy can therefore be installed without restarting the agent.
"""

import asyncio
import shutil
from typing import Final

from cilia.contracts.tables import Node
from services.agent.node.registration import Registration

CHECK_SECONDS: Final = 15.0
RETRY_CHECKS: Final = 20
"""Checks between two reports while the node's row disagrees. An older ipam drops the field."""


class EnvoyPresence:
    """Looks for a program by its path, or by its name in PATH."""

    def __init__(self, program: str) -> None:
        self._program = program
        self.is_installed = self._in_row = shutil.which(program) is not None
        self._checks_until_retry = 0

    def learn_row(self, row: Node) -> None:
        """Record the node's own row in the nodes table."""
        self._in_row = row.has_envoy

    def check(self) -> bool:
        """Look for the program again, and return True if the result must be reported."""
        before, self.is_installed = self.is_installed, shutil.which(self._program) is not None
        self._checks_until_retry -= 1
        if self.is_installed == before and (self._in_row == before or self._checks_until_retry > 0):
            return False
        self._checks_until_retry = RETRY_CHECKS
        return True

    async def run(self, registration: Registration) -> None:
        """Report changes until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            if self.check():
                registration.report_envoy(has_envoy=self.is_installed)
