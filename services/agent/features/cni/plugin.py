"""Executes the CNI commands that the plugin forwards to the agent.

An endpoint is keyed by its CNI attachment (network, container and interface). The pod name is not
enough, because a pod's new container can be added before the old one is deleted. Calls for one
attachment are serialised, so that a DEL sees the result of an earlier ADD.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager

import msgspec
from msgspec import Struct

from cilia.contracts.agent import EndpointReference
from cilia.runtime.concurrency.keyed_lock import KeyedLock
from services.agent.core.api.validation import check_endpoint
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.removals import RemovalQueue
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.cni.attachment import encode_result, endpoint_of, endpoint_of_pod
from services.agent.features.cni.deletions import SavedDeletions
from services.agent.features.cni.errors import CniError, Code, as_cni_errors
from services.agent.features.cni.hook import Hook
from services.agent.features.cni.request import HOOK, VERSIONS, Command, Request, read_request
from services.agent.features.names.clients import resolver_of
from services.agent.features.names.settings import NamesConfig
from services.agent.features.workloads.pods import KubernetesPods

log = logging.getLogger(__name__)

CheckLink = Callable[[Pod], Awaitable[str]]
"""Returns what is wrong with a pod's link, or an empty text."""
HasProcess = Callable[[Pod], Awaitable[bool]]
"""Returns True if any process runs in a pod's network namespace."""


class Version(Struct, rename="camel"):
    """Only the version of a configuration, so that it can be read from an invalid one."""

    cni_version: str = VERSIONS[-1]


class Plugin:
    """Executes the CNI requests of container runtimes.

    Args:
        check_link: See :data:`CheckLink`.
        has_process: See :data:`HasProcess`.
        pods: Pod metadata from Kubernetes. If None, labels come from the runtime.
        names: Settings of the node's resolver; None if it is disabled.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        lifecycle: EndpointLifecycle,
        removals: RemovalQueue,
        deletions: SavedDeletions,
        *,
        check_link: CheckLink,
        has_process: HasProcess,
        pods: KubernetesPods | None = None,
        names: NamesConfig | None = None,
    ) -> None:
        self._names = names
        self._pods = pods
        self._endpoints = endpoints
        self._lifecycle = lifecycle
        self._removals = removals
        self._deletions = deletions
        self._check_link = check_link
        self._has_process = has_process
        self._locks = KeyedLock()
        self._hook = Hook(endpoints, lifecycle, names)

    async def handle_request(self, environment: Mapping[str, str], configuration: bytes) -> tuple[int, bytes]:
        """Return the plugin's exit status, and what it prints: a result, an error or nothing."""
        try:
            if environment.get("CNI_COMMAND") == HOOK and self._pods is None:
                with as_cni_errors():
                    await self._hook.connect(configuration)
                return 0, b""
            return 0, await self._run_command(read_request(environment, configuration))
        except CniError as error:
            log.info("rejected a CNI %s request: %s (%s)", environment.get("CNI_COMMAND"), error, error.details)
            return 1, _encode_error(error, configuration)
        except Exception as error:  # the runtime needs a response even after a bug
            log.exception("failed to handle a CNI request")
            return 1, _encode_error(CniError(Code.INTERNAL, f"{type(error).__name__}: {error}"), configuration)

    async def _run_command(self, request: Request) -> bytes:
        match request.command:
            case Command.GC:
                await self._collect_garbage(request)
            case Command.DEL:
                await self.delete(request)
            case Command.CHECK:
                async with self._lock_attachment(request):
                    await self._check(request)
            case Command.ADD:
                await self._deletions.replay(self.delete)
                async with self._lock_attachment(request):
                    pod = await self._add(request)
                    return encode_result(pod, request, resolver_of(pod, self._names) if self._names else None)
        return b""

    def _lock_attachment(self, request: Request) -> AbstractAsyncContextManager[bool]:
        return self._locks.hold(f"{request.container}/{request.interface}")

    async def _add(self, request: Request) -> Pod:
        with as_cni_errors():
            endpoint = endpoint_of(request) if self._pods is None else await endpoint_of_pod(request, self._pods)
            check_endpoint(endpoint)
            for pod in self._endpoints:  # its device may have the requested name
                if pod.disconnecting and pod.netns == request.netns:
                    await self._lifecycle.finish_removal(pod.id)
            return await self._lifecycle.create(endpoint)

    async def delete(self, request: Request) -> None:
        """Stop a container's traffic, if it exists. Its link and address are removed later."""
        async with self._lock_attachment(request):
            pod = self._find_endpoint(request)
            if pod is not None:
                await self._remove(pod)

    async def _remove(self, pod: Pod) -> None:
        endpoint = await self._lifecycle.stop_traffic(EndpointReference(pod.id))
        if endpoint is not None:
            self._removals.add(endpoint)

    async def _check(self, request: Request) -> None:
        pod = self._find_endpoint(request)
        if pod is None or pod.disconnecting:
            raise CniError(
                Code.UNKNOWN_CONTAINER, f"container {request.container} has no Cilia interface {request.interface}"
            )
        previous = request.network.prev_result
        if previous is None:
            raise CniError(Code.INVALID_CONFIGURATION, "prevResult is missing: CNI CHECK requires it")
        reported = {msgspec.json.decode(each).get("address", "").partition("/")[0] for each in previous.ips or ()}
        lacking = set(filter(None, pod.addresses)) - reported
        wrong = f"prevResult lacks {', '.join(sorted(lacking))}" if lacking else await self._check_link(pod)
        if wrong:
            raise CniError(Code.CHANGED, f"container {request.container}, {request.interface}: {wrong}")

    async def _collect_garbage(self, request: Request) -> None:
        """Remove the attachments of a network that the runtime no longer lists (CNI GC).

        An attachment with a running process is kept, because it belongs to another runtime with the
        same configuration (containernetworking/cni#1086).
        """
        network = request.network
        valid = network.attachments if network.valid_attachments is None else network.valid_attachments
        if valid is None:
            raise CniError(Code.INVALID_CONFIGURATION, "cni.dev/valid-attachments is missing: CNI GC requires it")
        staying = {f"{request.network.name}/{each.container}/{each.interface}" for each in valid}
        for pod in self._endpoints:
            if not pod.attachment.startswith(f"{request.network.name}/") or pod.attachment in staying:
                continue
            if not await self._has_process(pod):
                log.info("removing endpoint %s: the container runtime no longer lists it", pod.full_name)
                await self._remove(pod)

    def _find_endpoint(self, request: Request) -> Pod | None:
        """Return a container's endpoint; its network may have been renamed since."""
        known = self._endpoints.by_key(request.attachment)
        suffix = f"/{request.container}/{request.interface}"
        return known or next((pod for pod in self._endpoints if pod.attachment.endswith(suffix)), None)


def _encode_error(error: CniError, configuration: bytes) -> bytes:
    """Encode the error that the plugin prints on stdout."""
    try:
        version = msgspec.json.decode(configuration, type=Version).cni_version
    except (msgspec.DecodeError, UnicodeDecodeError):
        version = VERSIONS[-1]
    known = version if version in VERSIONS else VERSIONS[-1]
    return msgspec.json.encode({"cniVersion": known, "code": error.code, "msg": str(error), "details": error.details})
