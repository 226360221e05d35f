"""Serves Hubble's API on a unix socket that only the agent's user can open. The module is imported
only if this API is enabled.
"""

from pathlib import Path

from cilia.contracts.tables import Node
from cilia.flows.hubble.api import hubble_api
from cilia.flows.hubble.transport import GrpcServer
from cilia.flows.relay.relay import Relay
from cilia.runtime.errors import BadConfig
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.events.subsystem import EventSubsystem
from services.agent.core.flows.subsystem import FlowSubsystem
from services.agent.features.hubble.local import LocalAgent


class HubbleSubsystem(Subsystem):
    """Runs the gRPC server for Hubble's API on the agent's unix socket."""

    def __init__(self, config: Config, flows: FlowSubsystem, events: EventSubsystem) -> None:
        node = Node(config.node, config.ipv4, labels=tuple(config.labels))
        agent = LocalAgent(node, {**flows.calls(), **events.calls()}, flows.observers, events.log, events.bus)
        self._server = GrpcServer(hubble_api(Relay(agent), config.cluster, lambda: "", is_secure=False))
        self._path = Path(config.socket).parent / config.hubble_socket

    def loops(self) -> dict[str, Loop]:
        """Return the loop that serves."""
        return {"hubble": self._serve}

    async def _serve(self) -> None:
        try:
            await self._server.serve_unix(self._path)
        except OSError as error:
            raise BadConfig("hubble_socket", str(self._path), reason=str(error)) from error
