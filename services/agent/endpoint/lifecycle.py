"""Creates, updates and deletes endpoints, enforcing policy from a pod's first packet.

Each call leaves the pod either fully connected or fully removed (:mod:`~.stages` shows the steps).
After every step, a restarted agent can recover from the state of the kernel, records and tables.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from cilia.concurrency.notify import Broadcast
from cilia.contracts.agent import AuditEndpoint, CreateEndpoint, EndpointReference, LabelEndpoint, RelabelEndpoint
from cilia.contracts.identity_service import Published
from cilia.contracts.ids import EndpointId, Identity, Incarnation, Revision
from cilia.datapath.errors import DatapathError
from cilia.errors import Refused, Unavailable
from cilia.net.netns import NoNetworkNamespace, boot_id, netns_cookie
from services.agent.endpoint.parts import Parts
from services.agent.endpoint.stages import (
    check_repeated,
    key_of,
    link_of,
    new_pod,
    patch_labels,
    pending_step,
    security_labels,
)
from services.agent.endpoint.store import Pod
from services.agent.endpoint.turns import Turns
from services.agent.endpoint.veth import random_mac
from services.agent.errors import AgentError, BadField, TooSlow, UnknownEndpoint
from services.agent.node.pool_choice import wish_of

log = logging.getLogger(__name__)

RELABEL_SECONDS: Final = 5.0
KNOWN_SECONDS: Final = 1.0
"""Longest wait for the nodes whose policy names a pod's identity; then the answer names the others.
"""
WITHDRAWAL_SECONDS: Final = 2.0
"""Longest wait of a deletion for identity's answer; after that it goes on in the background."""


class EndpointLifecycle:
    """Calls that create, relabel, audit and delete endpoints, and their steps."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._turns = Turns()
        self._forgotten = Broadcast()
        """Says that a pod's addresses are free again."""
        self.before_deletion: list[Callable[[Pod], Awaitable[None]]] = []
        """Called while the pod is still connected."""

    async def create(self, request: CreateEndpoint) -> Pod:
        """Connect a pod; return once its policy is in force.

        Raises:
            AgentError, NoNetworkNamespace: It can't be; nothing is left of it.
            MapFull: The programs can't know another pod; nothing is left of it.
            BadLabel: A label is none.
            Refused, Unavailable: The identity service said no, or nothing; nothing is left of it.
            TooSlow: ``request.timeout_seconds`` passed; nothing is left of it.
        """
        labels = security_labels(request.namespace, request.labels, request.namespace_labels, request.service_account)
        async with self._turns.of(key_of(request)):
            deadline = asyncio.get_running_loop().time() + request.timeout_seconds
            known = self._parts.endpoints.keyed(key_of(request))
            cookie = 0 if request.staging_netns else netns_cookie(request.netns)  # fails early if it is missing
            if known is not None and not await self._is_replaced(known, request, cookie):
                return await self._repeat(known, request, cookie)
            incarnation = await self._incarnation(request.timeout_seconds)
            pod = await self._record(request, labels, cookie)
            try:
                async with asyncio.timeout_at(deadline):
                    return await self._connect(pod, incarnation, request.staging_netns)
            except TimeoutError as error:
                step = pending_step(self._parts.endpoints.get(pod.id) or pod)
                await asyncio.shield(self._undo(pod))
                raise TooSlow(step, request.timeout_seconds) from error
            except (AgentError, DatapathError, NoNetworkNamespace, Refused, Unavailable, asyncio.CancelledError):
                await asyncio.shield(self._undo(pod))
                raise

    async def delete(self, reference: EndpointReference) -> None:
        """Disconnect a pod; one that is gone changes nothing.

        Returns once the kernel is clean of it.
        """
        try:
            pod = self._parts.endpoints.find(reference)
        except UnknownEndpoint:
            return
        await self._announce_deletion(pod)
        async with self._turns.of(pod.key):
            current = self._parts.endpoints.get(pod.id)
            if current is not None:
                await self._undo(current)

    async def cut_off(self, reference: EndpointReference) -> EndpointId | None:
        """Have a pod talk to nobody from its next packet on; return its id, if there is one.

        :meth:`finish` does the rest, if need be in the next agent: the record says so.
        """
        try:
            pod = self._parts.endpoints.find(reference)
        except UnknownEndpoint:
            return None
        await self._announce_deletion(pod)
        async with self._turns.of(pod.key):
            current = self._parts.endpoints.get(pod.id)
            if current is not None and not current.disconnecting:
                self._cut(current)
                for address in current.numbers:
                    self._parts.renew_flows(address)
        return pod.id

    async def _announce_deletion(self, pod: Pod) -> None:
        for listener in () if pod.disconnecting else self.before_deletion:
            await listener(pod)

    async def finish(self, endpoint: EndpointId) -> None:
        """Remove what is left of a pod that was cut off; its row and address go when they can.

        Raises:
            AgentError: Its link is still there.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None:
            return
        async with self._turns.of(pod.key):
            pod = self._parts.endpoints.get(endpoint)
            if pod is not None and pod.disconnecting:
                await self.disconnect(pod)

    async def relabel(self, request: RelabelEndpoint) -> Pod:
        """Give a pod other labels; return once the policy of its new identity is in force for it.

        Raises:
            UnknownEndpoint, BadLabel, BadField, Refused, Unavailable: Nothing has changed.
        """
        pod = self._parts.endpoints.find(request.endpoint)
        labels = security_labels(pod.namespace, request.labels, request.namespace_labels)
        return await self.describe(pod.id, pod.namespace, labels)

    async def label(self, request: LabelEndpoint) -> Pod:
        """Change some labels of a pod, like :meth:`relabel`; of changes at once none is lost."""
        return await self._change(request.endpoint, lambda pod: replace(pod, labels=patch_labels(pod, request)))

    async def describe(
        self, endpoint: EndpointId, namespace: str, labels: tuple[str, ...], uid: str = "", *, owner: str = ""
    ) -> Pod:
        """Give a pod other security labels, like :meth:`relabel`; one that has an attachment may
        change its namespace.

        Args:
            uid: Pod of Kubernetes whose labels they are; its endpoints take no others.
            owner: New ``Kind/name`` of its workload; empty keeps the current one.
        """
        reference = EndpointReference(endpoint)
        return await self._change(
            reference, lambda pod: replace(pod, namespace=namespace, labels=labels, owner=owner or pod.owner), uid
        )

    async def _change(self, reference: EndpointReference, change: Callable[[Pod], Pod], uid: str = "") -> Pod:
        pod = self._parts.endpoints.find(reference)
        async with self._turns.of(pod.key):
            known = self._parts.endpoints.find(EndpointReference(pod.id))
            if known.disconnecting:
                raise UnknownEndpoint("name", known.full_name)
            if known.uid != uid:
                raise BadField(
                    "endpoint", known.full_name, "its labels come from its Kubernetes pod: use 'kubectl label'"
                )
            pod = change(known)
            published = await self._parts.publisher.publish(pod, await self._incarnation(RELABEL_SECONDS))
            return await self._adopt_identity(known, pod, published)

    async def audit(self, request: AuditEndpoint) -> Pod:
        """Begin or end the audit of a pod; its flows are decided anew with their next packet.

        Raises:
            UnknownEndpoint: There is none.
        """
        pod = self._parts.endpoints.find(request.endpoint)
        async with self._turns.of(pod.key):
            pod = replace(self._parts.endpoints.find(EndpointReference(pod.id)), audit=request.audit)
            self.keep(pod)
            if pod.identity and not pod.disconnecting:
                self.enter(pod)
                for address in pod.numbers:
                    self._parts.renew_flows(address)
            return pod

    async def republish(self, endpoint: EndpointId) -> bool:
        """Write a pod's row again, for the node's present incarnation.

        Returns:
            Whether that is done with, also since the pod has gone.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None:
            return True
        async with self._turns.of(pod.key):
            pod = self._parts.endpoints.get(endpoint)
            if pod is None or pod.disconnecting:
                return True
            try:
                published = await self._parts.publisher.publish(pod, await self._incarnation(RELABEL_SECONDS))
            except (Refused, Unavailable) as error:
                log.warning("failed to publish endpoint %s, will retry: %s", pod.full_name, error)
                return False
            await self._adopt_identity(pod, pod, published)
            return True

    async def drop_lost(self, endpoint: EndpointId) -> None:
        """Disconnect a pod that has an address of a block that is another node's now.

        Others reach that node's pod under the address, so ours talks to nobody any more.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None or pod.disconnecting or not self._parts.pool.is_lost(pod.addresses):
            return
        async with self._turns.of(pod.key):
            addresses = ", ".join(filter(None, pod.addresses))
            reason = "now belongs to another node, or has become this node's gateway"
            log.error("disconnecting endpoint %s: %s %s", pod.full_name, addresses, reason)
            await self.disconnect(pod)

    def keep(self, pod: Pod) -> None:
        """Know a pod, in memory and on disk."""
        self._parts.records.save(pod)
        self._parts.endpoints.put(pod)

    async def link(self, pod: Pod, staging_netns: str = "") -> Pod:
        """Make a pod's link.

        Raises:
            LinkFailed, InterfaceTaken: The kernel refused it.
            NoNetworkNamespace: The pod's is gone, or another one has its path.
        """
        if not staging_netns and pod.netns_cookie not in (0, netns_cookie(pod.netns)):
            raise NoNetworkNamespace(pod.netns, "the path now refers to a different namespace")
        link = link_of(pod, self._parts.mtu_bytes(), staging_netns)
        return replace(pod, ifindex=await self._parts.links.connect(link))

    def enter(self, pod: Pod) -> None:
        """Make a pod known to the programs, and where it is."""
        slot = self._parts.policy.ensure(pod.identity)
        self._parts.table.put_pod(pod, slot)
        self._parts.ipcache.set_local(pod.numbers, pod.identity)

    async def disconnect(self, pod: Pod) -> asyncio.Event:
        """Clean the kernel of a pod; the event is set once row, address and record are gone."""
        parts = self._parts
        pod = self._cut(pod)
        await parts.links.disconnect(pod.host_interface)
        for address in pod.numbers:
            parts.purge_flows(address)
        self._release(pod.identity)
        return parts.publisher.withdraw(pod.id, lambda: self._forget(pod))

    def _cut(self, pod: Pod) -> Pod:
        """Make a pod unknown to the programs, and note that it goes."""
        pod = replace(self._parts.endpoints.get(pod.id) or pod, disconnecting=True)
        self.keep(pod)
        for address in pod.numbers:
            self._parts.table.remove(address)
        self._parts.ipcache.set_local(pod.numbers, None)
        return pod

    async def _repeat(self, pod: Pod, request: CreateEndpoint, cookie: int) -> Pod:
        """Answer the same request once more."""
        check_repeated(pod, request)
        if cookie and not pod.netns_cookie:  # the namespace of a staged pod exists now
            self.keep(pod := replace(pod, netns_cookie=cookie))
        # Docker reveals aliases after the start, and an older agent stored no owner.
        renamed = replace(pod, aliases=request.aliases or pod.aliases, owner=request.owner or pod.owner)
        if renamed != pod:
            published = await self._parts.publisher.publish(renamed, await self._incarnation(RELABEL_SECONDS))
            pod = await self._adopt_identity(pod, renamed, published)
        if not self._parts.policy.in_force(pod.identity):
            async with asyncio.timeout(request.timeout_seconds):
                await self._parts.policy.wait_realised(pod.identity, Revision(0))
        return pod

    async def _is_replaced(self, known: Pod, request: CreateEndpoint, cookie: int) -> bool:
        """Tell whether a pod's namespace or link is gone, so that who asks is its successor; then
        nothing is left of it.

        Raises:
            Unavailable: Its row isn't withdrawn within ``request.timeout_seconds``.
        """
        if known.disconnecting or (known.netns == request.netns and known.netns_cookie not in (0, cookie)):
            pass
        elif not known.ifindex or await self._has_link(known):
            return False
        log.warning("replacing endpoint %s: its network namespace or link is gone", known.full_name)
        await self._undo(known, seconds=request.timeout_seconds)
        if self._parts.endpoints.get(known.id) is not None:
            raise Unavailable("identity", f"the previous endpoint {known.full_name} is still being removed")
        return True

    async def _has_link(self, pod: Pod, staging_netns: str = "") -> bool:
        return await self._parts.links.ifindex(pod.host_interface) == pod.ifindex

    async def recover(self, endpoint: EndpointId) -> bool:
        """Make a link anew that is gone, or disconnect its pod if the namespace went with it.

        Returns:
            Whether something was wrong with the link.
        """
        pod = self._parts.endpoints.get(endpoint)
        if pod is None:
            return False
        async with self._turns.of(pod.key):
            pod = self._parts.endpoints.get(endpoint)
            if pod is None or pod.disconnecting or not pod.ifindex or await self._has_link(pod):
                return False
            try:
                pod = await self.link(pod)
            except (AgentError, NoNetworkNamespace) as error:
                log.warning("failed to reconnect endpoint %s, removing it: %s", pod.full_name, error)
                await self._undo(pod)
                return True
            self.keep(pod)
            if pod.identity:
                self.enter(pod)
            return True

    async def _record(self, request: CreateEndpoint, labels: tuple[str, ...], cookie: int) -> Pod:
        parts = self._parts
        await self._await_release(request)
        addresses = await parts.registrar.addresses(wish_of(request, parts.pool.rows, parts.pool.versions))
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
            self.keep(pod)
        except AgentError:
            parts.pool.release(addresses)
            raise
        return pod

    async def _await_release(self, request: CreateEndpoint) -> None:
        """Wait until a former pod that is going has given back the addresses that a request names.

        Raises:
            TooSlow: It hasn't in time.
        """
        wanted = set(request.addresses)
        try:
            async with asyncio.timeout(request.timeout_seconds):
                await self._forgotten.wait_until(
                    lambda: not any(pod.disconnecting and wanted & set(pod.addresses) for pod in self._parts.endpoints)
                )
        except TimeoutError as error:
            raise TooSlow(f"the release of {', '.join(wanted)}", request.timeout_seconds) from error

    async def _incarnation(self, seconds: float) -> Incarnation:
        """Return the node's incarnation.

        Raises:
            Unavailable: The node isn't registered, and wasn't within ``seconds``.
        """
        try:
            async with asyncio.timeout(seconds):
                return await self._parts.registrar.incarnation()
        except TimeoutError as error:
            raise Unavailable("ipam", f"the node is not registered ({self._parts.registrar.last_error})") from error

    async def _connect(self, pod: Pod, incarnation: Incarnation, staging_netns: str) -> Pod:
        """Make a pod's link and publish its row, side by side; then have its policy in force."""
        parts = self._parts
        linked, published = await asyncio.gather(
            self.link(pod, staging_netns), parts.publisher.publish(pod, incarnation), return_exceptions=True
        )
        if isinstance(linked, BaseException):
            raise linked
        if isinstance(published, BaseException):
            raise published
        pod = replace(linked, identity=published.endpoint.identity)
        self.keep(pod)
        self.enter(pod)
        await self._wait_realised(pod, published.revision)
        return pod

    async def _wait_realised(self, pod: Pod, revision: Revision) -> None:
        """Wait for the policy of an identity, and, bounded, for the policies that name it."""
        waits = (
            self._parts.policy.wait_realised(pod.identity, revision),
            self._parts.publisher.wait_known(pod, revision, seconds=KNOWN_SECONDS),
        )
        for outcome in await asyncio.gather(*waits, return_exceptions=True):
            if outcome is not None:
                raise outcome

    async def _adopt_identity(self, known: Pod, pod: Pod, published: Published) -> Pod:
        """Move a pod to the identity of its row, once the policy of that is in force.

        If that is given up or fails, it stays as it was known, and its row is written anew.
        """
        pod = replace(pod, identity=published.endpoint.identity)
        self.keep(pod)
        if pod.identity != known.identity:
            self._parts.policy.ensure(pod.identity)
            try:
                await self._wait_realised(pod, published.revision)
            except BaseException:
                self.keep(known)
                self._release(pod.identity)
                raise
            self.enter(pod)
            self._release(known.identity)
        return pod

    async def _undo(self, pod: Pod, *, seconds: float = WITHDRAWAL_SECONDS) -> None:
        """Disconnect a pod and wait, for a while, until nothing is left of it."""
        done = await self.disconnect(pod)
        try:
            async with asyncio.timeout(seconds):
                await done.wait()
        except TimeoutError:
            log.info(
                "endpoint is disconnected; its removal continues in the background", extra={"endpoint": pod.full_name}
            )

    def _forget(self, pod: Pod) -> None:
        self._parts.endpoints.remove(pod.id)
        self._parts.pool.release(pod.addresses)  # stored before the record goes, in case of a crash
        self._parts.records.remove(pod.id)
        self._forgotten.notify()

    def _release(self, identity: Identity) -> None:
        if not any(not pod.disconnecting for pod in self._parts.endpoints.with_identity(identity)):
            self._parts.policy.release(identity)
            self._parts.publisher.forget_known(identity)
