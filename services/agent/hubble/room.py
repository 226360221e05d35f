"""Hubble's API on a unix socket of the node, for its owner alone; imported only if it is wanted."""

import socket
from pathlib import Path

from cilia.contracts.tables import Node
from cilia.errors import BadConfig
from cilia.hubble.api import hubble_api
from cilia.hubble.transport import GrpcServer
from cilia.lifecycle import Loop
from cilia.relay.relay import Relay
from services.agent.config import Config
from services.agent.events.room import EventRoom
from services.agent.flows.room import FlowRoom
from services.agent.hubble.local import LocalAgent
from services.agent.room import Room


class HubbleRoom(Room):
    """The socket and its server.

    Raises:
        BadConfig: There can be no socket at its path.
    """

    def __init__(self, config: Config, flows: FlowRoom, events: EventRoom) -> None:
        node = Node(config.node, config.ipv4, labels=tuple(config.labels))
        agent = LocalAgent(node, {**flows.calls(), **events.calls()}, flows.observers, events.log)
        self._server = GrpcServer(hubble_api(Relay(agent), config.cluster, lambda: "", is_secure=False))
        self._path = Path(config.socket).parent / config.hubble_socket
        self._socket = socket.socket(socket.AF_UNIX)
        try:
            self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
            if self._path.is_socket():
                self._path.unlink()
            self._socket.bind(str(self._path))
            self._path.chmod(0o600)  # nobody can connect before it listens
        except OSError as error:
            self._socket.close()
            raise BadConfig("hubble_socket", config.hubble_socket, source="configuration", reason=str(error)) from error

    def loops(self) -> dict[str, Loop]:
        """Return the loop that serves."""
        return {"hubble": lambda: self._server.serve(sock=self._socket)}

    def close(self) -> None:
        """Remove the socket."""
        self._socket.close()
        self._path.unlink(missing_ok=True)
