"""A pod that sends all the time, also while its agent connects and disconnects it."""

import socket
from contextlib import ExitStack, suppress
from threading import Event, Thread
from typing import Final

from cilia.cli.localcluster import agent_client
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.contracts.agent import AGENT_ENDPOINT_CREATE, AGENT_ENDPOINT_DELETE, CreateEndpoint, EndpointReference
from laboratory.balancing.manifests import NAMESPACE

DISCARD_PORT: Final = 9
PAUSE_SECONDS: Final = 0.001


class EagerPod:
    """Sends a datagram to each address of a server every millisecond. The caller closes it."""

    def __init__(self, layout: Layout, node: str, name: str, server: Machine) -> None:
        self.machine = Machine(name=name, ipv4="", network=layout.pod_namespace(NAMESPACE, name))
        self._agent, self._closed = layout.agent_socket(node), Event()
        create_namespace(self.machine.network)
        self._sender = Thread(target=self._send, args=(server,), daemon=True)
        self._sender.start()

    def connect(self, labels: dict[str, str]) -> None:
        """Have the agent connect the pod. Raises Failure."""
        request = CreateEndpoint(NAMESPACE, self.machine.name, str(netns_path(self.machine.network)), labels, {})
        agent_client.call(self._agent, AGENT_ENDPOINT_CREATE, request)

    def disconnect(self) -> None:
        """Have the agent remove the pod, if it has it. Raises Failure."""
        reference = EndpointReference(namespace=NAMESPACE, name=self.machine.name)
        agent_client.call(self._agent, AGENT_ENDPOINT_DELETE, reference)

    def close(self) -> None:
        """Stop sending, and delete the network namespace."""
        self._closed.set()
        self._sender.join()
        delete_namespace(self.machine.network)

    def _send(self, server: Machine) -> None:
        with ExitStack() as stack:
            sockets = {
                address: stack.enter_context(self.machine.open_socket(socket.SOCK_DGRAM, to=address))
                for address in server.addresses
            }
            while not self._closed.wait(PAUSE_SECONDS):
                for address, opened in sockets.items():
                    with suppress(OSError):  # the pod has no route yet, or no longer
                        opened.sendto(b"?", (address, DISCARD_PORT))
