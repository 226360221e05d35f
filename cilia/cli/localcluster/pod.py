"""Pods of a local cluster: network namespaces that a node's agent has connected."""

from dataclasses import dataclass
from pathlib import Path

from cilia.cli.localcluster import agent_client
from cilia.cli.localcluster.layout import Layout, netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.contracts import agent
from cilia.contracts.agent import CreateEndpoint, EndpointReference, LocalEndpoint, RelabelEndpoint
from cilia.contracts.networks import NetworkMembership


@dataclass(slots=True, kw_only=True)
class Pod(Machine):
    """A connected pod; its name is ``namespace/name``."""

    layout: Layout
    node: str
    endpoint: LocalEndpoint

    @property
    def agent_socket(self) -> Path:
        """Socket of its node's agent."""
        return self.layout.agent_socket(self.node)

    @property
    def reference(self) -> EndpointReference:
        """The reference that identifies the pod in requests to the agent."""
        return EndpointReference(namespace=self.endpoint.namespace, name=self.endpoint.name)

    def relabel(self, labels: dict[str, str], namespace_labels: dict[str, str] | None = None) -> None:
        """Replace the pod's labels."""
        request = RelabelEndpoint(self.reference, labels, namespace_labels or {})
        self.endpoint = agent_client.call(self.agent_socket, agent.AGENT_ENDPOINT_RELABEL, request)

    def delete(self) -> None:
        """Disconnect the pod, and delete its network namespace."""
        self.close()
        agent_client.call(self.agent_socket, agent.AGENT_ENDPOINT_DELETE, self.reference)
        delete_namespace(self.network)


def create_pod(
    layout: Layout,
    node: str,
    namespace: str,
    name: str,
    labels: dict[str, str],
    namespace_labels: dict[str, str],
    named_ports: tuple[tuple[str, str, int], ...] = (),
    addresses: tuple[str, ...] = (),
    *,
    owner: str = "",
    service_account: str = "",
    membership: NetworkMembership | None = None,
) -> Pod:
    """Create a network namespace, and connect it through the node's agent.

    Raises:
        Refused: The agent rejected the pod. The namespace has been deleted again.
    """
    network = layout.pod_namespace(namespace, name)
    create_namespace(network)
    request = CreateEndpoint(
        namespace,
        name,
        str(netns_path(network)),
        labels,
        namespace_labels,
        named_ports=named_ports,
        addresses=addresses,
        owner=owner,
        service_account=service_account,
        membership=membership,
    )
    try:
        endpoint = agent_client.call(layout.agent_socket(node), agent.AGENT_ENDPOINT_CREATE, request)
    except BaseException:
        delete_namespace(network)
        raise
    return Pod(
        name=f"{namespace}/{name}",
        ipv4=endpoint.ipv4,
        ipv6=endpoint.ipv6,
        network=network,
        layout=layout,
        node=node,
        endpoint=endpoint,
    )
