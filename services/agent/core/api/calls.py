"""Handles requests to the agent's API (cilia.contracts.agent), from its unix socket or NATS."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls
from cilia.contracts import agent
from cilia.contracts.agent import (
    AgentStatus,
    AuditEndpoint,
    AwaitAddresses,
    AwaitPolicy,
    AwaitPrefixes,
    CreateEndpoint,
    EndpointPolicy,
    EndpointReference,
    LabelEndpoint,
    LocalEndpoint,
    LocalEndpoints,
    MapContents,
    MapList,
    MapQuery,
    PolicyEnforced,
    PolicyRule,
    RelabelEndpoint,
)
from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.kernel_drops import AGENT_ENDPOINT_PLACE, EndpointPlace
from cilia.contracts.messages import Empty, OwnCertificate, Problem, ProblemCode
from cilia.contracts.node_addresses import AGENT_NODES_WAIT, AwaitNodeAddresses
from cilia.contracts.recovery import Checkpoint
from cilia.contracts.replicas import PROCESS_CERTIFICATE
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.errors import Refused
from cilia.runtime.net.netns import boot_id, own_netns_cookie
from services.agent.base.datapath.netlink.worker import Worker
from services.agent.base.errors import RulesNotInEnvoy
from services.agent.core.api.mapview import LAYOUTS, dump_map, summarise_maps
from services.agent.core.api.problems import with_api_errors
from services.agent.core.api.status import StatusCollector
from services.agent.core.api.validation import check_endpoint
from services.agent.core.endpoint.stages import state_of
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.policy.reconciler import PolicyReconciler

C = TypeVar("C", RelabelEndpoint, LabelEndpoint, AuditEndpoint)


class Api:
    """The handlers of API calls. A handler that fails raises Refused with the offending field."""

    def __init__(
        self,
        node: NodeName,
        *,
        endpoints: EndpointSubsystem,
        policy: PolicyReconciler,
        ipcache: IpcacheSubsystem,
        objects: LoadedObject,
        status: StatusCollector,
        readers: Worker,
        checkpoint: Callable[[], Checkpoint],
        sends_deny_responses: bool = False,
    ) -> None:
        """Create the handlers for a node.

        Args:
            readers: Thread that reads maps, because a large map would block the event loop.
        """
        self._node = node
        self._endpoints = endpoints.endpoints
        self._lifecycle = endpoints.lifecycle
        self._unaware = endpoints.unaware
        self._holds = endpoints.holds
        self._policy = policy
        self._confirmed_revision = Revision(0)
        self._ipcache = ipcache
        self._objects = objects
        self._collector = status
        self._readers = readers
        self._checkpoint = checkpoint
        self._sends_deny_responses = sends_deny_responses

    def calls(self) -> Calls:
        """Return every call with the type of its arguments."""
        return {
            **agent.AGENT_STATUS.handled_by(self._status),
            **PROCESS_CERTIFICATE.handled_by(self._get_certificate),
            **agent.AGENT_ENDPOINT_CREATE.handled_by(with_api_errors(self._create_endpoint)),
            **agent.AGENT_ENDPOINT_DELETE.handled_by(with_api_errors(self._delete_endpoint)),
            **agent.AGENT_ENDPOINT_RELABEL.handled_by(with_api_errors(self._relabel)),
            **agent.AGENT_ENDPOINT_LABEL.handled_by(with_api_errors(self._patch_labels)),
            **agent.AGENT_ENDPOINT_AUDIT.handled_by(with_api_errors(self._set_audit_mode)),
            **agent.AGENT_ENDPOINT_REPUBLISH.handled_by(with_api_errors(self._republish)),
            **agent.AGENT_ENDPOINT_LIST.handled_by(self._list_endpoints),
            **agent.AGENT_ENDPOINT_GET.handled_by(with_api_errors(self._get_endpoint)),
            **AGENT_ENDPOINT_PLACE.handled_by(with_api_errors(self._get_endpoint_netns)),
            **agent.AGENT_POLICY_GET.handled_by(with_api_errors(self._policy_of)),
            **agent.AGENT_PREFIXES_WAIT.handled_by(with_api_errors(self._await_prefixes)),
            **AGENT_NODES_WAIT.handled_by(with_api_errors(self._await_nodes)),
            **agent.AGENT_ADDRESSES_WAIT.handled_by(with_api_errors(self._await_addresses)),
            **agent.AGENT_POLICY_WAIT.handled_by(with_api_errors(self._await_policy)),
            **agent.AGENT_MAP_LIST.handled_by(self._list_maps),
            **agent.AGENT_MAP_GET.handled_by(with_api_errors(self._dump_map)),
        }

    async def _get_certificate(self, _: Empty) -> OwnCertificate:
        return self._collector.certificate()

    async def _create_endpoint(self, request: CreateEndpoint) -> LocalEndpoint:
        check_endpoint(request)
        return self._describe_endpoint(await self._lifecycle.create(request))

    async def _delete_endpoint(self, request: EndpointReference) -> Empty:
        await self._lifecycle.delete(request)
        return Empty()

    async def _relabel(self, request: RelabelEndpoint) -> LocalEndpoint:
        return await self._change_container(self._lifecycle.relabel, request)

    async def _patch_labels(self, request: LabelEndpoint) -> LocalEndpoint:
        return await self._change_container(self._lifecycle.update_labels, request)

    async def _set_audit_mode(self, request: AuditEndpoint) -> LocalEndpoint:
        return await self._change_container(self._lifecycle.set_audit_mode, request)

    async def _change_container(self, change: Callable[[C], Awaitable[Pod]], request: C) -> LocalEndpoint:
        """Change an endpoint, and those of the same container on its other Docker networks."""
        pod = await change(request)
        for sibling in self._endpoints.siblings_of(pod):
            await change(replace(request, endpoint=EndpointReference(sibling.id)))
        return self._describe_endpoint(pod)

    async def _republish(self, request: EndpointReference) -> Empty:
        await self._lifecycle.republish(request.id)
        return Empty()

    async def _list_endpoints(self, _request: Empty) -> LocalEndpoints:
        return LocalEndpoints(tuple(map(self._describe_endpoint, self._endpoints)))

    async def _get_endpoint(self, request: EndpointReference) -> LocalEndpoint:
        return self._describe_endpoint(self._endpoints.find(request))

    async def _get_endpoint_netns(self, request: EndpointReference) -> EndpointPlace:
        pod = self._endpoints.find(request)
        return EndpointPlace(boot_id(), pod.netns_cookie, own_netns_cookie(), pod.ifindex, pod.ipv4, pod.ipv6)

    async def _policy_of(self, request: EndpointReference) -> EndpointPolicy:
        pod = self._endpoints.find(request)
        rules = tuple(PolicyRule(key, entry) for key, entry in self._policy.read(pod.identity).items())
        return EndpointPolicy(pod.id, pod.identity, self._policy.realised.get(pod.identity, 0), rules)

    async def _await_prefixes(self, request: AwaitPrefixes) -> Empty:
        async with asyncio.timeout(request.timeout_seconds):
            await self._ipcache.reconciler.wait_prefixes(request.prefixes)
        return Empty()

    async def _await_nodes(self, request: AwaitNodeAddresses) -> Empty:
        async with asyncio.timeout(request.timeout_seconds):
            await self._ipcache.reconciler.wait_prefix_change(request.revision)
        return Empty()

    async def _await_addresses(self, request: AwaitAddresses) -> Empty:
        async with asyncio.timeout(request.timeout_seconds):
            if request.revision:
                await self._confirm_revision(request.revision)
                await self._ipcache.peers.wait_released(request.addresses, request.identity)
                await self._holds.confirming_pod.emit(request)
            await self._ipcache.peers.wait(request.addresses, request.identity)
        return Empty()

    async def _confirm_revision(self, revision: Revision) -> None:
        """Wait until all local pods are under the policy of a revision, or of a later one."""
        if revision > self._confirmed_revision:  # the wait compares all local policies with the kernel
            await self._policy.wait_revision(revision)
            for subject, refusal in self._policy.refused.items():
                if not is_host_version(subject) or self._policy.is_enforced(subject):  # else it is only pending
                    raise refusal
            self._confirmed_revision = max(self._confirmed_revision, revision)

    async def _await_policy(self, request: AwaitPolicy) -> PolicyEnforced:
        if request.revision or request.needs is None:
            async with asyncio.timeout(request.timeout_seconds):
                await self._policy.wait_revision(request.revision)
                if request.needs is None:
                    await self._policy.wait_permissions()
        if request.needs is not None:
            obstacles = {each: str(RulesNotInEnvoy(each)) for each in self._policy.unconfirmed}
            for find in self._policy.obstacle_finders:
                obstacles |= await find(request.needs)
            obstacles |= {each: str(refusal) for each, refusal in self._policy.refused.items()}
            return PolicyEnforced(obstacles, self._policy.postponements.state, self._checkpoint())
        for refusal in self._policy.refused.values():
            raise refusal
        if self._policy.unconfirmed:
            raise RulesNotInEnvoy(min(self._policy.unconfirmed))
        return PolicyEnforced()

    async def _list_maps(self, _request: Empty) -> MapList:
        return MapList(await self._readers.run(summarise_maps, self._objects))

    async def _dump_map(self, request: MapQuery) -> MapContents:
        if request.name not in LAYOUTS:
            known = ", ".join(sorted(LAYOUTS))
            text = f"unknown map {request.name!r}; known maps: {known}"
            raise Refused(Problem(ProblemCode.NOT_FOUND, text, "name", request.name))
        return await self._readers.run(dump_map, self._objects, request.name, request.limit)

    async def _status(self, _request: Empty) -> AgentStatus:
        return self._collector.status()

    def _describe_endpoint(self, pod: Pod) -> LocalEndpoint:
        unaware = self._holds.awaited_nodes(pod.id) or self._unaware(pod.identity)
        return LocalEndpoint(
            id=pod.id,
            namespace=pod.namespace,
            name=pod.name,
            node=self._node,
            state=state_of(pod, in_force=self._policy.is_enforced(pod.identity)),
            identity=pod.identity,
            labels=pod.labels,
            ignored_labels=pod.ignored_labels,
            ipv4=pod.ipv4,
            gateway=pod.gateway,
            mac=pod.mac,
            interface=pod.interface,
            host_interface=pod.host_interface,
            ifindex=pod.ifindex,
            netns=pod.netns,
            policy_revision=self._policy.realised.get(pod.identity, Revision(0)),
            ipv6=pod.ipv6,
            gateway_ipv6=pod.gateway_ipv6,
            audit=pod.audit,
            known_everywhere=unaware is None and not self._holds.is_held_for_all(pod.id),
            unaware_nodes=unaware or (),
            owner=pod.owner,
            segment=pod.segment,
            attachment=pod.attachment,
            is_blocked=pod.is_blocked,
            is_router=pod.is_router,
            policy_problem=str(self._policy.refused.get(pod.identity, "")),
            held_for=self._holds.awaited_nodes(pod.id),
            is_held_for_all=self._holds.is_held_for_all(pod.id),
            gets_deny_response=self._sends_deny_responses,
        )
