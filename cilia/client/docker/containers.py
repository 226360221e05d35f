"""Connects Docker or Podman containers as endpoints, if they have a label that names a node.

Connecting is idempotent, so it is simply repeated for all running containers. No cleanup is needed,
because the agent deletes an endpoint when its network namespace disappears.
"""

import asyncio
from collections.abc import Collection, Mapping
from typing import Final

from cilia.client.docker.engine import NotConnectable, find_container, list_containers, read_image_labels, watch_starts
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_ENDPOINT_CREATE, CreateEndpoint
from cilia.contracts.ids import NodeName
from cilia.contracts.names import is_owner
from cilia.contracts.pod_names import select_dns_names
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Failure, Unavailable

CILIA_PREFIX: Final = "cilia."
NODE_LABEL: Final = "cilia.node"
CLUSTER: Final = "cilia.cluster"
NAMESPACE: Final = "cilia.namespace"
DNS: Final = "cilia.dns"
OWNER: Final = "cilia.owner"
PODMAN_HASH: Final = "io.podman.compose.config-hash"
COMPOSE_PREFIX: Final = "com.docker.compose."
LABEL: Final = "cilia.label."
"""Prefix of the container labels that become endpoint labels."""
READ_BYTES: Final = 65_536
REPEAT_SECONDS: Final = 5.0
"""Maximum interval at which all containers are connected again, because a node may have been
down.
"""


async def join_containers(session: Session, *, only_named: bool) -> None:
    """Connect running and new containers that have the label. Report each outcome once."""
    reported: dict[str, str] = {}
    clusters = {session.cluster} if only_named else {session.cluster, None}
    async with watch_starts(NODE_LABEL) as starts:
        while not starts.at_eof():
            ids = await list_containers(NODE_LABEL)
            states = dict(
                zip(ids, await asyncio.gather(*(_join_container(session, each, clusters) for each in ids)), strict=True)
            )
            for text in (text for container_id, text in states.items() if text and reported.get(container_id) != text):
                session.reporter.inform(text)
            reported = states
            await finishes_within(REPEAT_SECONDS, starts.read(READ_BYTES))
    raise Unavailable("the container engine", "it closed the connection")


async def _join_container(session: Session, container_id: str, clusters: Collection[str | None]) -> str:
    """Connect a container if its cluster label is in ``clusters``, and describe the outcome."""
    name = container_id[:12]
    try:
        container = await find_container(container_id)
        name, labels = container.name, container.config.labels or {}
        image_labels = await read_image_labels(container.image)
        refuse_image_labels(name, labels, image_labels)
        if labels.get(CLUSTER) not in clusters:
            return ""
        request = describe_endpoint(name, labels, container.netns(), image_labels=image_labels)
        await session.call_node(NodeName(labels[NODE_LABEL]), AGENT_ENDPOINT_CREATE, request)
    except NotConnectable as failure:
        return str(failure)
    except Failure as failure:  # the next round retries, if the container still exists
        return f"container {name!r}: {failure}"
    return f"container {name!r} is connected as {request.namespace}/{request.name} on {labels[NODE_LABEL]}"


def describe_endpoint(
    name: str, labels: Mapping[str, str], netns: str, *, image_labels: Mapping[str, str]
) -> CreateEndpoint:
    """Return the endpoint that a container's labels describe."""
    own = {key.removeprefix(LABEL): value for key, value in labels.items() if key.startswith(LABEL)}
    aliases, owner = aliases_of(name, labels, image_labels), owner_of(name, labels, image_labels)
    return CreateEndpoint(
        labels.get(NAMESPACE, "default"), endpoint_name(name), netns, own, aliases=aliases, owner=owner
    )


def owner_of(name: str, labels: Mapping[str, str], image_labels: Mapping[str, str]) -> str:
    """Return ``Kind/name`` of a container's workload: its Compose service, or else itself."""
    if OWNER in labels:
        return labels[OWNER]
    # The name includes the project, because several projects can share a namespace.
    service = "ComposeService/" + endpoint_name(
        "-".join(labels.get(COMPOSE_PREFIX + key, "") for key in ("project", "service"))
    )
    is_composed = is_from_compose(labels, image_labels) or labels.get(PODMAN_HASH) != image_labels.get(PODMAN_HASH)
    return service if is_composed and is_owner(service) else f"Container/{endpoint_name(name)}"


def is_from_compose(labels: Mapping[str, str], image_labels: Mapping[str, str]) -> bool:
    """Return True if Compose created a container. Only Compose itself sets a new hash."""
    return labels.get(f"{COMPOSE_PREFIX}config-hash") != image_labels.get(f"{COMPOSE_PREFIX}config-hash")


def aliases_of(name: str, labels: Mapping[str, str], image_labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return a container's DNS names. One from ``compose run`` does not get the service's."""
    if not is_from_compose(labels, image_labels):
        return select_dns_names([name, labels.get(f"{LABEL}app", "")])
    return select_dns_names(
        [name, "" if labels.get(f"{COMPOSE_PREFIX}oneoff") == "True" else labels.get(f"{COMPOSE_PREFIX}service", "")]
    )


def refuse_image_labels(name: str, labels: Mapping[str, str], image_labels: Mapping[str, str]) -> None:
    """Prevent an image from choosing its own identity: a container inherits its image's labels.

    Raises:
        NotConnectable: One of Cilia's labels comes from the image.
    """
    for key, value in image_labels.items():
        if key.startswith(CILIA_PREFIX) and labels.get(key) == value:
            reason = f"label {key}={value} comes from the container's image, which is not trusted"
            raise NotConnectable(name, f"{reason}; set a different value on the container")


def endpoint_name(container: str) -> str:
    """Convert a container name to an endpoint name, which has no capitals and no underscores."""
    return container.lower().replace("_", "-")
