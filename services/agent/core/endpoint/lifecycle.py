"""Creates, updates and deletes endpoints, enforcing policy from a pod's first packet.

Each operation leaves the pod either fully connected or fully removed (:mod:`~.stages` shows the
steps). After every step, a restarted agent can recover from the kernel's state, its own state files
and the control plane's data.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cilia.contracts.agent import AuditEndpoint, CreateEndpoint, EndpointReference, LabelEndpoint, RelabelEndpoint
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.identity_service import Published
from cilia.contracts.ids import EndpointId, Identity, Incarnation, Revision
from cilia.contracts.labels import security_labels
from cilia.contracts.networks import has_isolation
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.keyed_lock import KeyedLock
from cilia.runtime.concurrency.notify import AsyncSignal, Broadcast
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.net.netns import NoNetworkNamespace, boot_id, netns_cookie
from services.agent.base.errors import AgentError, BadField, CallTimedOut, UnknownEndpoint
from services.agent.core.endpoint.parts import LifecycleDeps
from services.agent.core.endpoint.stages import (
    check_repeated_create,
    desired_link,
    inherit_settings,
    key_of,
    new_pod,
    patch_labels,
    pending_step,
    requested_labels,
    update_pod,
    with_networks,
)
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.veth import random_mac
from services.agent.core.node.pool_choice import address_request

log = logging.getLogger(__name__)

RELABEL_SECONDS: Final = 5.0
PROPAGATION_SECONDS: Final = 1.0
"""Maximum wait for the nodes whose policy selects a pod's identity to apply that identity.

After this time, the response lists the nodes that have not.
"""
WITHDRAWAL_SECONDS: Final = 2.0
"""How long a deletion waits for the identity component before it continues in the background."""


def _with_identity(pod: Pod, published: Published) -> Pod:
    identity, ignored = published.endpoint.identity, published.ignored_labels
    return replace(pod, identity=identity, ignored_labels=ignored, identity_labels=published.identity_labels)


class EndpointLifecycle:
    """Calls that create, relabel, audit and delete endpoints, and their steps."""

    def __init__(self, parts: LifecycleDeps) -> None:
        self._parts = parts
        self._locks = KeyedLock()
        self._forgotten = Broadcast()
        """Notified when a pod's addresses have been released."""
        self.before_deletion = AsyncSignal[Pod]()
        """Emitted while the pod is still connected."""
        self.before_start = AsyncSignal[Pod]()
        """Emitted when a new pod's policy is enforced, before the runtime gets the response."""

    async def create(self, request: CreateEndpoint) -> Pod:
        """Connect a pod, and return once its policy is enforced. A failure is rolled back.

        Raises:
            AgentError, NoNetworkNamespace: The pod cannot be connected.
            MapFull: A BPF map has no space for another pod.
            BadLabel: A label is invalid.
            Refused, Unavailable: The identity component rejected the pod or did not respond.
            CallTimedOut: ``request.timeout_seconds`` passed.
        """
        labels = requested_labels(request)
        async with self._locks.hold(key_of(request)):
            deadline = asyncio.get_running_loop().time() + request.timeout_seconds
            known = self._parts.endpoints.by_key(key_of(request))
            cookie = 0 if request.staging_netns else netns_cookie(request.netns)  # fails early if it is missing
            if known is not None and not await self._remove_if_stale(known, request, cookie):
                return await self._handle_repeated_create(known, request, cookie)
            incarnation = await self._incarnation(request.timeout_seconds)
            pod = await self._create_record(request, labels, cookie)
            try:
                async with asyncio.timeout_at(deadline):
                    return await self._connect(pod, incarnation, request.staging_netns)
            except TimeoutError as error:
                step = pending_step(self._parts.endpoints.get(pod.id) or pod)
                await asyncio.shield(self._roll_back(pod))
                raise CallTimedOut(step, request.timeout_seconds) from error
            except (AgentError, DatapathError, NoNetworkNamespace, Refused, Unavailable, asyncio.CancelledError):
                await asyncio.shield(self._roll_back(pod))
                raise

    async def delete(self, reference: EndpointReference) -> None:
        """Disconnect a pod, if it exists, and return once its kernel state is removed."""
        try:
            pod = self._parts.endpoints.find(reference)
        except UnknownEndpoint:
            return
        await self._announce_deletion(pod)
        async with self._locks.hold(pod.key):
            current = self._parts.endpoints.get(pod.id)
            if current is not None:
                await self._roll_back(current)

    async def stop_traffic(self, reference: EndpointReference) -> EndpointId | None:
        """Drop all further traffic of a pod. Return its ID, or None if it does not exist.

        :meth:`finish_removal` completes the removal. The record on disk is marked, so a restarted
        agent completes it too.
        """
        try:
            pod = self._parts.endpoints.find(reference)
        except UnknownEndpoint:
            return None
        await self._announce_deletion(pod)
        async with self._locks.hold(pod.key):
            current = self._parts.endpoints.get(pod.id)
            if current is not None and not current.disconnecting:
                self._remove_from_maps(current)
                for address in current.address_ints:
                    self._parts.renew_flows(address)
        return pod.id

    async def _announce_deletion(self, pod: Pod) -> None:
        if not pod.disconnecting:
            await self.before_deletion.emit(pod)

    async def finish_removal(self, endpoint: EndpointId) -> None:
        """Complete a removal that :meth:`stop_traffic` began. The row and addresses are released
        later.

        Raises:
            AgentError: The pod's link could not be deleted.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None:
            return
        async with self._locks.hold(pod.key):
            pod = self._parts.endpoints.get(endpoint)
            if pod is not None and pod.disconnecting:
                await self.disconnect(pod)

    async def relabel(self, request: RelabelEndpoint) -> Pod:
        """Replace a pod's labels, and return once the policy of its new identity is enforced.

        Raises:
            UnknownEndpoint, BadLabel, BadField, Refused, Unavailable: Nothing has changed.
        """
        pod = self._parts.endpoints.find(request.endpoint)
        labels = security_labels(pod.namespace, request.labels, request.namespace_labels)
        return await self.set_security_labels(pod.id, pod.namespace, labels)

    async def update_labels(self, request: LabelEndpoint) -> Pod:
        """Patch a pod's labels and wait for its new policy. Concurrent patches are all applied."""
        return await self._change_labels(request.endpoint, lambda pod: replace(pod, labels=patch_labels(pod, request)))

    async def set_security_labels(
        self, endpoint: EndpointId, namespace: str, labels: tuple[str, ...], uid: str = "", *, owner: str = ""
    ) -> Pod:
        """Set a pod's security labels, and return once its new policy is enforced.

        A pod with a CNI attachment may also change its namespace.

        Args:
            uid: UID of the Kubernetes pod that the labels come from. It must match the endpoint's.
            owner: New ``Kind/name`` of its workload; empty keeps the current one.
        """

        def change(pod: Pod) -> Pod:
            return replace(pod, namespace=namespace, labels=labels, owner=owner or pod.owner, is_blocked=False)

        return await self._change_labels(EndpointReference(endpoint), change, uid)

    async def set_probe_ports(self, endpoint: EndpointId, uid: str, ports: tuple[int, ...] | None) -> None:
        """Publish the ports of a Kubernetes pod's probes."""
        await self._change_labels(EndpointReference(endpoint), lambda pod: replace(pod, probe_ports=ports), uid)

    async def block(self, endpoint: EndpointId) -> None:
        """Drop all packets of a pod until :meth:`set_security_labels` succeeds for it."""
        reference = EndpointReference(endpoint)
        async with self._locks.hold(self._parts.endpoints.find(reference).key):
            self.save_record(pod := replace(self._parts.endpoints.find(reference), is_blocked=True))
            if pod.identity and not pod.disconnecting:
                self.add_to_maps(pod)

    async def _change_labels(self, reference: EndpointReference, change: Callable[[Pod], Pod], uid: str = "") -> Pod:
        pod = self._parts.endpoints.find(reference)
        async with self._locks.hold(pod.key):
            known = self._parts.endpoints.find(EndpointReference(pod.id))
            if known.disconnecting:
                raise UnknownEndpoint("name", known.full_name)
            if known.uid != uid:
                raise BadField(
                    "endpoint", known.full_name, "its labels come from its Kubernetes pod: use 'kubectl label'"
                )
            pod = change(known)
            if not uid and gateway_of(pod.labels) != gateway_of(known.labels):
                raise BadField("endpoint", known.full_name, "it is a gateway's replica, whose labels cannot be changed")
            pod = replace(pod, labels=with_networks(pod.labels, known.labels))
            unnumbered = replace(pod, identity=Identity(0))  # its identity belongs to its old labels
            published = await self._parts.publisher.publish(unnumbered, await self._incarnation(RELABEL_SECONDS))
            return await self._adopt_identity(known, pod, published)

    async def set_audit_mode(self, request: AuditEndpoint) -> Pod:
        """Turn audit mode on or off for a pod. Each flow is re-evaluated on its next packet.

        Raises:
            UnknownEndpoint: The pod does not exist.
            BadField: Docker networks isolate the pod.
        """
        pod = self._parts.endpoints.find(request.endpoint)
        async with self._locks.hold(pod.key):
            pod = replace(self._parts.endpoints.find(EndpointReference(pod.id)), audit=request.audit)
            if pod.audit and has_isolation(pod.labels):
                reason = "audit mode would open its Docker networks; use 'cilia policy audit' instead"
                raise BadField("endpoint", pod.full_name, reason)
            self.save_record(pod)
            if pod.identity and not pod.disconnecting:
                self.add_to_maps(pod)
                for address in pod.address_ints:
                    self._parts.renew_flows(address)
            return pod

    async def set_router(self, endpoint: EndpointId, *, is_router: bool) -> None:
        """Let a pod send with addresses from outside the cluster, or stop that at once."""
        if pod := self._parts.endpoints.get(endpoint):
            async with self._locks.hold(pod.key):
                if (pod := self._parts.endpoints.get(endpoint)) and not pod.disconnecting:
                    pod = replace(pod, is_router=is_router)
                    if pod.identity:  # first, so that a failure leaves a difference to retry
                        self.add_to_maps(pod)
                    self.save_record(pod)

    async def record_interface(self, endpoint: EndpointId, name: str) -> None:
        """Store the name that Docker gave to a pod's device, so that a recreated link keeps it."""
        if pod := self._parts.endpoints.get(endpoint):
            async with self._locks.hold(pod.key):
                if pod := self._parts.endpoints.get(endpoint):
                    with suppress(AgentError):  # status reports a record that cannot be written
                        self.save_record(replace(pod, interface=name))

    async def set_readiness(self, endpoint: EndpointId, *, is_ready: bool) -> None:
        """Store whether Services may use a pod, and try to publish its row."""
        if pod := self._parts.endpoints.get(endpoint):
            async with self._locks.hold(pod.key):
                if pod := self._parts.endpoints.get(endpoint):
                    self.save_record(replace(pod, is_unready=not is_ready))
            await self.republish(endpoint)

    async def republish(self, endpoint: EndpointId) -> bool:
        """Publish a pod's row again, under the node's current registration.

        Returns:
            True if the row was published or the pod is gone; False if a retry is needed.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None:
            return True
        async with self._locks.hold(pod.key):
            pod = self._parts.endpoints.get(endpoint)
            if pod is None or pod.disconnecting:
                return True
            try:
                published = await self._parts.publisher.publish(pod, await self._incarnation(RELABEL_SECONDS))
            except (Refused, Unavailable) as error:
                log.warning("failed to publish endpoint %s to the cluster, will retry: %s", pod.full_name, error)
                return False
            if published.displaced_by:
                await self._replace_stale_identity(pod, published)
            else:
                await self._adopt_identity(pod, pod, published)
            return True

    async def _replace_stale_identity(self, pod: Pod, published: Published) -> None:
        """Renumber a pod at once, because its identity has other labels in a restored etcd.

        Like a new pod, it has no traffic until its policy is enforced and it is confirmed.
        """
        parts, renumbered = self._parts, _with_identity(pod, published)
        log.warning("endpoint %s waits for a new identity, because etcd uses %d otherwise", pod.full_name, pod.identity)
        parts.holds.begin(renumbered, published.revision)
        self.save_record(renumbered)
        self.add_to_maps(renumbered)
        self._release_identity(pod.identity)
        with suppress(AgentError):  # status reports a policy that does not fit
            await parts.policy.wait_realised(renumbered.identity, published.revision)
        await parts.holds.confirm(renumbered, published.revision, replace(pod, labels=published.displaced_by))

    async def confirm(self, endpoint: EndpointId, revision: Revision) -> None:
        """Have a connected pod confirmed again, by the nodes whose policies restrict it."""
        if pod := self._parts.endpoints.get(endpoint):
            async with self._locks.hold(pod.key):
                now = self._parts.endpoints.get(endpoint)
                if now and now.identity == pod.identity != 0 and not now.disconnecting:
                    await self._parts.holds.confirm(now, revision)

    async def drop_if_address_lost(self, endpoint: EndpointId) -> None:
        """Disconnect a pod if its address now belongs to another node or to this node's gateway.

        Traffic for that address no longer reaches the pod.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None or pod.disconnecting or not self._parts.pool.is_lost(pod.addresses):
            return
        async with self._locks.hold(pod.key):
            addresses = ", ".join(filter(None, pod.addresses))
            reason = "now belongs to another node, or has become this node's gateway"
            log.error("disconnecting endpoint %s: its address %s %s", pod.full_name, addresses, reason)
            await self.disconnect(pod)

    def save_record(self, pod: Pod) -> None:
        """Store a pod on disk and in memory."""
        self._parts.records.save(pod)
        self._parts.endpoints.put(pod)

    async def create_link(self, pod: Pod, staging_netns: str = "") -> Pod:
        """Create a pod's link.

        Raises:
            LinkFailed, InterfaceTaken: The link could not be created.
            NoNetworkNamespace: The pod's namespace is gone, or its path refers to another one.
        """
        if not staging_netns and pod.netns_cookie not in (0, netns_cookie(pod.netns)):
            raise NoNetworkNamespace(pod.netns, "the path now refers to a different network namespace")
        link = desired_link(pod, self._parts.mtu_bytes(), staging_netns)
        return replace(pod, ifindex=await self._parts.links.connect(link))

    def add_to_maps(self, pod: Pod) -> None:
        """Allocate a pod's policy slot, and add the pod to cilia_endpoints and the ipcache."""
        slot = self._parts.policy.ensure(pod.identity)
        self._parts.table.put_pod(pod, 0 if pod.is_blocked else slot)
        self._parts.ipcache.set_local(pod.address_ints, pod.identity)

    async def disconnect(self, pod: Pod) -> asyncio.Event:
        """Remove a pod's kernel state.

        Returns:
            An event that is set once its row, addresses and record have been released too.
        """
        parts = self._parts
        pod = self._remove_from_maps(pod)
        await parts.links.disconnect(pod.host_interface)
        for address in pod.address_ints:
            parts.purge_flows(address)
        parts.holds.forget(pod)
        self._release_identity(pod.identity)
        return parts.publisher.withdraw(pod.id, lambda: self._forget_pod(pod))

    def _remove_from_maps(self, pod: Pod) -> Pod:
        """Mark a pod as disconnecting, and remove it from cilia_endpoints and the ipcache."""
        pod = replace(self._parts.endpoints.get(pod.id) or pod, disconnecting=True)
        self.save_record(pod)
        for address in pod.address_ints:
            self._parts.table.remove(address)
        self._parts.ipcache.set_local(pod.address_ints, None)
        return pod

    async def _handle_repeated_create(self, pod: Pod, request: CreateEndpoint, cookie: int) -> Pod:
        """Handle a repeated request to create an endpoint that already exists."""
        check_repeated_create(pod, request)
        if cookie and not pod.netns_cookie:  # the namespace of a staged pod exists now
            self.save_record(pod := replace(pod, netns_cookie=cookie))
        if (updated := update_pod(pod, request)) != pod:
            row = updated if updated.labels == pod.labels else replace(updated, identity=Identity(0))
            published = await self._parts.publisher.publish(row, await self._incarnation(RELABEL_SECONDS))
            async with asyncio.timeout(request.timeout_seconds):
                pod = await self._adopt_identity(pod, updated, published)
        if not self._parts.policy.is_enforced(pod.identity):
            async with asyncio.timeout(request.timeout_seconds):
                await self._parts.policy.wait_realised(pod.identity, Revision(0))
        return pod

    async def _remove_if_stale(self, known: Pod, request: CreateEndpoint, cookie: int) -> bool:
        """Remove an existing endpoint if it is disconnecting, or its namespace or link is gone.

        Returns:
            True if it was removed, so that the request must create a new endpoint.

        Raises:
            Unavailable: Its row was not withdrawn within ``request.timeout_seconds``.
        """
        if known.disconnecting or (known.netns == request.netns and known.netns_cookie not in (0, cookie)):
            pass
        elif not known.ifindex or await self._has_link(known):
            return False
        log.warning("replacing endpoint %s: its network namespace or link is gone", known.full_name)
        await self._roll_back(known, seconds=request.timeout_seconds)
        if self._parts.endpoints.get(known.id) is not None:
            raise Unavailable("identity", f"the previous endpoint {known.full_name} is still being removed")
        return True

    async def _has_link(self, pod: Pod, staging_netns: str = "") -> bool:
        return await self._parts.links.ifindex(pod.host_interface) == pod.ifindex

    async def recover(self, endpoint: EndpointId) -> bool:
        """Recreate a pod's missing link, or remove the pod if that fails.

        Returns:
            True if the link was missing.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None:
            return False
        async with self._locks.hold(pod.key):
            pod = self._parts.endpoints.get(endpoint)
            if pod is None or pod.disconnecting or not pod.ifindex or await self._has_link(pod):
                return False
            try:
                pod = await self.create_link(pod)
            except (AgentError, NoNetworkNamespace) as error:
                log.warning("failed to reconnect endpoint %s, removing it: %s", pod.full_name, error)
                await self._roll_back(pod)
                return True
            self.save_record(pod)
            if pod.identity:
                self.add_to_maps(pod)
            return True

    async def _create_record(self, request: CreateEndpoint, labels: tuple[str, ...], cookie: int) -> Pod:
        parts = self._parts
        await self._await_release(request)
        addresses = await parts.registrar.addresses(address_request(request, parts.pool.rows, parts.pool.versions))
        try:
            endpoint, gateways = parts.endpoints.next_id(), parts.pool.gateways
            pod = new_pod(
                endpoint,
                request,
                labels=labels,
                addresses=addresses,
                gateways=gateways,
                mac=random_mac(),
                netns_cookie=cookie,
                boot=boot_id(),
            )
            self.save_record(pod := inherit_settings(pod, parts.endpoints.siblings_of(pod) if pod.segment else ()))
        except AgentError:
            parts.pool.release(addresses)
            raise
        return pod

    async def _await_release(self, request: CreateEndpoint) -> None:
        """Wait until no disconnecting pod still has one of the requested addresses.

        Raises:
            CallTimedOut: The addresses were not released in time.
        """
        wanted = set(request.addresses)
        try:
            async with asyncio.timeout(request.timeout_seconds):
                await self._forgotten.wait_until(
                    lambda: not any(pod.disconnecting and wanted & set(pod.addresses) for pod in self._parts.endpoints)
                )
        except TimeoutError as error:
            raise CallTimedOut(
                f"waiting for a deleted pod to release {', '.join(wanted)}", request.timeout_seconds
            ) from error

    async def _incarnation(self, seconds: float) -> Incarnation:
        """Return the ID of the node's current registration.

        Raises:
            Unavailable: The node did not register within ``seconds``.
        """
        try:
            async with asyncio.timeout(seconds):
                return await self._parts.registrar.incarnation()
        except TimeoutError as error:
            raise Unavailable("ipam", f"the node is not registered ({self._parts.registrar.last_error})") from error

    async def _connect(self, pod: Pod, incarnation: Incarnation, staging_netns: str) -> Pod:
        """Create a pod's link and publish its row concurrently, then wait for its policy."""
        parts = self._parts
        linked, published = await asyncio.gather(
            self.create_link(pod, staging_netns), parts.publisher.publish(pod, incarnation), return_exceptions=True
        )
        if isinstance(linked, BaseException):
            raise linked
        if isinstance(published, BaseException):
            raise published
        pod = _with_identity(linked, published)
        parts.holds.begin(pod, published.revision)
        self.save_record(pod)
        self.add_to_maps(pod)
        await self._wait_realised(pod, published.revision)
        await self.before_start.emit(pod)
        return pod

    async def _wait_realised(self, pod: Pod, revision: Revision, previous: Pod | None = None) -> None:
        """Wait for a pod's own policy and, for a limited time, for the nodes that select it."""

        async def enforce() -> None:
            await self._parts.policy.wait_realised(pod.identity, revision)
            await self._parts.holds.confirm(pod, revision, previous)

        waits = enforce(), self._parts.publisher.wait_propagated(pod, revision, seconds=PROPAGATION_SECONDS)
        for outcome in await asyncio.gather(*waits, return_exceptions=True):
            if outcome is not None:
                raise outcome

    async def _adopt_identity(self, known: Pod, pod: Pod, published: Published) -> Pod:
        """Switch a pod to its published identity, once that identity's policy is enforced.

        On failure or cancellation, the pod keeps its previous state and its row is republished.
        """
        pod = _with_identity(pod, published)
        self.save_record(pod)
        if pod.identity != known.identity:
            self._parts.policy.ensure(pod.identity)
            try:
                await self._wait_realised(pod, published.revision, known)
            except BaseException:
                self.save_record(known)
                self._release_identity(pod.identity)
                raise
            self.add_to_maps(pod)
            self._release_identity(known.identity)
        elif known.is_blocked:
            self.add_to_maps(pod)
        return pod

    async def _roll_back(self, pod: Pod, *, seconds: float = WITHDRAWAL_SECONDS) -> None:
        """Disconnect a pod, and wait up to ``seconds`` for its removal to complete."""
        done = await self.disconnect(pod)
        try:
            async with asyncio.timeout(seconds):
                await done.wait()
        except TimeoutError:
            log.info(
                "endpoint is disconnected; its removal continues in the background", extra={"endpoint": pod.full_name}
            )

    def _forget_pod(self, pod: Pod) -> None:
        self._parts.endpoints.remove(pod.id)
        self._parts.pool.release(pod.addresses)  # stored before the record goes, in case of a crash
        self._parts.records.remove(pod.id)
        self._forgotten.notify()

    def _release_identity(self, identity: Identity) -> None:
        if not any(not pod.disconnecting for pod in self._parts.endpoints.with_identity(identity)):
            self._parts.policy.release(identity)
            self._parts.publisher.forget_propagation(identity)
