"""Creates, updates and deletes the endpoints of containers on the driver's networks."""

import asyncio
from collections.abc import Container, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.session import Session
from cilia.contracts import agent
from cilia.contracts.agent import CreateEndpoint, EndpointReference, LocalEndpoint
from cilia.contracts.docker import AGENT_DOCKER_SUBNETS, ChangeSubnets
from cilia.contracts.ids import NodeName
from cilia.runtime.errors import Failure

DELETE_SECONDS: Final = 3.0


class _Accepted(NamedTuple):
    node: NodeName
    request: CreateEndpoint


class Endpoints:
    """Remembers the latest request that an agent accepted for each attachment."""

    def __init__(self, session: Session, nodes: Sequence[NodeName]) -> None:
        self._session = session
        self._nodes = nodes
        self._accepted: dict[str, _Accepted] = {}

    def is_current(self, request: CreateEndpoint, endpoint: LocalEndpoint) -> bool:
        """Return True if repeating a request would change nothing."""
        return bool(endpoint.segment) and self._accepted.get(request.attachment) == (endpoint.node, request)

    def retain(self, attachments: Container[str]) -> None:
        """Forget all other attachments."""
        self._accepted = {key: each for key, each in self._accepted.items() if key in attachments}

    async def claim_subnets(self, node: NodeName, subnets: Sequence[str]) -> None:
        """Make sure that a node has a network's subnets. It returns them if they stay unused."""
        if subnets:
            await self._session.call_node(node, AGENT_DOCKER_SUBNETS, ChangeSubnets(tuple(subnets)))

    async def apply(self, node: NodeName, request: CreateEndpoint) -> LocalEndpoint:
        """Create or update an endpoint, and return once its policy is enforced."""
        self._accepted.pop(request.attachment, None)  # after a timeout, the outcome is unknown
        endpoint = await self._session.call_node(node, agent.AGENT_ENDPOINT_CREATE, request)
        self._accepted[request.attachment] = _Accepted(node, request)
        return endpoint

    async def delete(self, attachment: str) -> None:
        """Delete an endpoint, and take its network from the container's other endpoints.

        This does not call Docker, which may be shutting down. The reconciler repeats what fails.
        """
        left = self._accepted.pop(attachment, None)
        reference = EndpointReference(attachment=attachment)
        await self._session.call_nodes(self._nodes, agent.AGENT_ENDPOINT_DELETE, reference, DELETE_SECONDS)
        if left is None or left.request.membership is None:
            return
        for node, request in list(self._accepted.values()):
            if request.netns == left.request.netns and (membership := request.membership):
                networks = tuple(each for each in membership.networks if each.name != left.request.membership.attached)
                changed = replace(request, membership=replace(membership, networks=networks), staging_netns="")
                with suppress(Failure, TimeoutError):
                    await asyncio.wait_for(self.apply(node, changed), DELETE_SECONDS)
