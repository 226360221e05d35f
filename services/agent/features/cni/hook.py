"""OCI hook for podman, which provides the annotations that podman does not pass to CNI plugins.

The hook runs after a container's network is set up and before its process starts. A container that
the plugin has connected gets labels from its annotations. A container without a network is
connected by the hook, because podman 5 and later call no CNI plugins. It is disconnected when its
network namespace is deleted. The format follows oci-hooks(5) and the OCI runtime specification.
"""

import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.labels import NAME_OF_NAMESPACE, NAMESPACE_LABELS, Label, is_platform_key, security_labels
from cilia.model.dns.resolv_conf import ResolvConf, overwrite, parse_resolv_conf, read_text
from cilia.runtime.net.netns import netns_cookie
from services.agent.base.errors import InterfaceTaken
from services.agent.core.api.validation import check_endpoint
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.cni.attachment import annotated_labels, join_labels, to_pod_name
from services.agent.features.cni.errors import CniError, Code
from services.agent.features.cni.request import without_nulls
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
CONTAINERS_SUFFIX: Final = "-containers"
IMAGES_SUFFIX: Final = "-images"
"""Suffixes of a storage driver's directories, as in ``overlay-containers``."""
_FILE: Final = "resolv.conf"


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


# Reads the annotations of a container's image from podman's store (containers/storage).
#
# Podman before 4.6 copies them to the container as if the user had set them (podman#18542). Without
# a check, an image's author could choose which policy applies to the container.


class StoredContainer(Struct, frozen=True):
    """A container of the store."""

    id: str
    image: str = ""


class Manifest(Struct, frozen=True):
    """Manifest of an image."""

    annotations: dict[str, str] | None = None


def read_image_annotations(container: str, bundle: Path) -> Mapping[str, str]:
    """Return the annotations of a container's image.

    The result is empty if the store lacks the container or the image. Podman 4.5 and later keep
    some of them elsewhere, and images may be in an additional read-only store.

    Args:
        bundle: The container's directory, two levels below that of the storage driver.

    Raises:
        OSError, msgspec.DecodeError: The store cannot be read.
    """
    containers = bundle.parents[1]
    images = containers.with_name(containers.name.removesuffix(CONTAINERS_SUFFIX) + IMAGES_SUFFIX)
    try:
        listed = msgspec.json.decode((containers / "containers.json").read_bytes(), type=list[StoredContainer])
        image = next((each.image for each in listed if each.id == container), "")
        if not image:
            return {}
        return msgspec.json.decode((images / image / "manifest").read_bytes(), type=Manifest).annotations or {}
    except FileNotFoundError:
        if not containers.is_dir():
            raise
        return {}


class _Mount(Struct):
    destination: str
    source: str = ""


class _Root(Struct):
    path: str


class _Specification(Struct):
    root: _Root
    mounts: tuple[_Mount, ...] = ()


def set_resolver(bundle: Path, wanted: ResolvConf, *, previous: ResolvConf | None) -> None:
    """Write the container's resolv.conf, unless its owner has provided a file or chosen servers.

    Returning DNS settings in the CNI result is not enough, for three reasons. The search domain
    depends on the container's Cilia namespace, which may come from an annotation. Podman ignores
    the resolver options in the result. A container with ``--network none`` has no CNI result and no
    resolv.conf.

    Args:
        bundle: The container's directory in podman's store.
        previous: The configuration in the CNI result; None if the container has no network.

    Raises:
        OSError, msgspec.DecodeError: A file cannot be read or written.
    """
    specification = msgspec.json.decode((bundle / "config.json").read_bytes(), type=_Specification)
    mounts = {os.path.normpath(each.destination): Path(each.source) for each in specification.mounts}
    root = Path(specification.root.path)
    if source := mounts.get(f"/etc/{_FILE}"):
        if previous and source.match(f"*-containers/*/userdata/{_FILE}"):
            present = parse_resolv_conf(read_text(source))
            if present.nameservers[:1] == previous.nameservers:
                others = tuple(each for each in present.search if each not in previous.search)
                overwrite(source, wanted.extended(replace(present, search=others)))
    elif previous is None and "/etc" not in mounts and root.is_relative_to(bundle.parents[2]):  # not --rootfs
        _create(root / "etc", wanted)


def _create(directory: Path, config: ResolvConf) -> None:
    """Create the file without following links, because an image's links may lead to the host."""
    if directory.is_symlink():
        return
    opened = os.open(directory, os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        with suppress(FileNotFoundError):
            os.unlink(_FILE, dir_fd=opened)
        with open(os.open(_FILE, os.O_WRONLY | os.O_CREAT | os.O_EXCL, dir_fd=opened), "w", encoding="utf-8") as file:
            os.fchmod(file.fileno(), 0o644)
            file.write(config.text())
    finally:
        os.close(opened)
