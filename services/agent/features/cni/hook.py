"""OCI hook for podman, which provides the annotations that podman does not pass to CNI plugins.

The hook runs after a container's network is set up and before its process starts. A container that
the plugin has connected gets labels from its annotations. A container without a network is
connected by the hook, because podman 5 and later call no CNI plugins. It is disconnected when its
network namespace is deleted. The format follows oci-hooks(5) and the OCI runtime specification.
"""

import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.labels import NAME_OF_NAMESPACE, NAMESPACE_LABELS, Label, is_platform_key, security_labels
from cilia.runtime.net.netns import netns_cookie
from services.agent.base.errors import InterfaceTaken
from services.agent.core.api.validation import check_endpoint
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.cni.attachment import annotated_labels, join_labels, to_pod_name
from services.agent.features.cni.errors import CniError, Code
from services.agent.features.cni.image import read_image_annotations
from services.agent.features.cni.request import without_nulls
from services.agent.features.cni.resolver import set_resolver
from services.agent.features.names.clients import resolver_of
from services.agent.features.names.settings import NamesConfig

log = logging.getLogger(__name__)

ANNOTATION_PREFIX: Final = "cilia.io/"
NAMESPACE: Final = "cilia.io/namespace"
NAME: Final = "cilia.io/name"
"""Annotations that set a container's namespace and, if the runtime provides none, its name."""
OWNER: Final = "cilia.io/owner"
"""Annotation with ``Kind/name`` of a container's workload, which podman itself does not pass on."""
DEFAULT: Final = "default"
SHORT_ID_LENGTH: Final = 12
NO_NETWORK: Final = "-"
"""Placeholder in the attachment of a container without a network. It is not a valid name."""


class OciState(Struct, frozen=True):
    """The OCI state of a container that is being created."""

    id: str
    pid: int
    bundle: str
    annotations: dict[str, str] = {}


class Hook:
    """Connects and labels containers according to their annotations."""

    def __init__(self, endpoints: Endpoints, lifecycle: EndpointLifecycle, names: NamesConfig | None) -> None:
        self._names = names
        self._endpoints = endpoints
        self._lifecycle = lifecycle

    async def connect(self, text: bytes) -> None:
        """Create or update a container's endpoint from the annotations in its OCI state.

        Raises:
            CniError: The annotations are unreadable, or conflict with the existing endpoint.
            AgentError, NoNetworkNamespace, BadLabel, Refused, Unavailable: See EndpointLifecycle.
        """
        try:
            state = msgspec.json.decode(without_nulls(text), type=OciState)
        except msgspec.DecodeError as error:
            raise CniError(Code.DECODING_FAILURE, "failed to decode the container's state", str(error)) from error
        try:
            reject_image_annotations(state, read_image_annotations(state.id, Path(state.bundle)))
        except (OSError, msgspec.DecodeError) as error:
            raise CniError(
                Code.IO_FAILURE, "failed to read the annotations of the container's image", str(error)
            ) from error
        request = endpoint_of(state)
        check_endpoint(request)
        cookie = netns_cookie(request.netns)
        known = next((pod for pod in self._endpoints if pod.netns_cookie == cookie and not pod.disconnecting), None)
        pod = await (self._add_labels(known, request) if known else self._create(request))
        if self._names:
            has_network = not pod.attachment.startswith(f"{NO_NETWORK}/")
            previous = resolver_of(known, self._names) if known and has_network else None
            try:
                set_resolver(Path(state.bundle), resolver_of(pod, self._names), previous=previous)
            except (OSError, msgspec.DecodeError) as error:
                log.error("failed to configure container %s to use the node's DNS resolver: %s", pod.full_name, error)

    async def _create(self, request: CreateEndpoint) -> Pod:
        try:
            return await self._lifecycle.create(request)
        except InterfaceTaken as error:
            message = "the container is already on a non-Cilia network: use '--network none' or a Cilia network"
            raise CniError(Code.CONFLICT, message, str(error)) from error

    async def _add_labels(self, pod: Pod, request: CreateEndpoint) -> Pod:
        """Add labels to a connected pod. Also set its namespace, if that is still the default."""
        if request.namespace not in (DEFAULT, pod.namespace) and pod.namespace != DEFAULT:
            message = f"{NAMESPACE}={request.namespace}: the container is already in namespace {pod.namespace!r}"
            raise CniError(Code.INVALID_CONFIGURATION, message)
        namespace = pod.namespace if request.namespace == DEFAULT else request.namespace
        known = [Label.parse(text) for text in pod.labels]
        own = {label.key: label.value for label in known if not is_platform_key(label.key)}
        vouched = {
            label.key.removeprefix(NAMESPACE_LABELS): label.value
            for label in known
            if label.key.startswith(NAMESPACE_LABELS) and label.key != NAMESPACE_LABELS + NAME_OF_NAMESPACE
        }
        labels = security_labels(namespace, join_labels(own, request.labels.items()), vouched)
        if labels == pod.labels and request.owner in ("", pod.owner):
            return pod
        return await self._lifecycle.set_security_labels(pod.id, namespace, labels, owner=request.owner)


def reject_image_annotations(state: OciState, of_image: Mapping[str, str]) -> None:
    """Reject a container that inherits a ``cilia.io/`` annotation unchanged from its image.

    Raises:
        CniError: The message names the annotation.
    """
    for key, value in of_image.items():
        if key.startswith(ANNOTATION_PREFIX) and state.annotations.get(key) == value:
            message = (
                f"annotation {key}={value} comes from the image, which may not set a container's identity: "
                "override it when you start the container"
            )
            raise CniError(Code.INVALID_CONFIGURATION, message)


def endpoint_of(state: OciState) -> CreateEndpoint:
    """Return the endpoint that a container's annotations describe."""
    given = state.annotations
    return CreateEndpoint(
        namespace=given.get(NAMESPACE, DEFAULT),
        name=to_pod_name(given.get(NAME, ""), state.id[:SHORT_ID_LENGTH]),
        netns=f"/proc/{state.pid}/ns/net",
        labels=join_labels({}, annotated_labels(given)),
        attachment=f"{NO_NETWORK}/{state.id}/eth0",
        owner=given.get(OWNER, ""),
    )
