"""Finds the pods on this node that are backends of local redirect policies. This works with or
without Kubernetes.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cilia.abi.codec import U32
from cilia.abi.enums import BackendFlag
from cilia.abi.structs import Backend as BackendEntry
from cilia.contracts.announcements import selects
from cilia.contracts.gateway_labels import gateway_of
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import split_workload
from cilia.contracts.redirects import Redirect
from cilia.contracts.services import Backend, BackendState, Service
from cilia.contracts.workloads import Workload, WorkloadKey
from services.agent.base.address import ip_text, parse_packed, unpack_ip
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.directory import LocalRedirect, ServiceView
from services.agent.core.balancer.entries import BACKENDS, NO_ENTRIES, split_by_map, split_pairs
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Endpoints, Pod

GRACE_SECONDS: Final = 20.0
"""Time that a redirect's backend has to start or restart before the status warns."""


class Redirects(Subsystem):
    """Adds the local backends to the directory's views, and refreshes them when pods change.

    Attributes:
        is_ready: Returns whether a Kubernetes pod is ready and not terminating. If that is not
            known yet (None), the pod keeps the state that the previous agent gave it.
        on_host_network: Returns the node's Kubernetes pods with ``hostNetwork``. If they are not
            known yet (None), those that the previous agent made backends stay.
        socket_addresses: The client addresses of the node's sockets (bpf/lib/socket/translate.h).
    """

    def __init__(self, node: str, balancer: BalancerSubsystem, endpoints: Endpoints) -> None:
        self.is_ready: Callable[[Pod], bool | None] = lambda _: True
        self.on_host_network: Callable[[], Mapping[WorkloadKey, Workload] | None] = dict
        self.socket_addresses: tuple[str, ...] = ()
        self._own: frozenset[int] = frozenset()
        self._node, self._directory, self._maps = node, balancer.directory, balancer.maps
        self._wake = balancer.reconciler.wake
        self._pods: dict[EndpointId, Pod] = {}
        self._redirected: set[str] = set()
        self._unserved: dict[str, tuple[Redirect, float]] = {}
        """The redirects of addresses that have no ready backend here, and since when."""
        self._has_pods_since = 0.0
        self._directory.find_redirects = self._find
        self._directory.service_changed.subscribe(self._on_service_change)
        endpoints.changing.subscribe(self._on_pod_change)
        for pod in endpoints:
            self._on_pod_change(None, pod)

    def set_addresses(self, own: frozenset[int]) -> None:
        """Set the node's addresses, as 128-bit integers."""
        self._own = own
        self.refresh()

    def refresh(self, namespace: str = "") -> None:
        """Reprogram the Services whose local backends changed, in one namespace or in all."""
        for name in self._redirected:
            view = self._directory.views[name]
            if namespace in ("", name.partition("/")[0]) and self._find(view.service) != view.redirects:
                self._directory.changed[name] = None
                self._wake()

    def warnings(self) -> Iterator[str]:
        """Yield the addresses that are not redirected. A Service still has its own backends."""
        for policy, since in self._unserved.values() if self._pods else ():
            if time.monotonic() - max(since, self._has_pods_since) >= GRACE_SECONDS:
                yield (
                    f"CiliumLocalRedirectPolicy {policy.namespace}/{policy.name} selects no ready pod on this node, "
                    f"so traffic to {policy.address} is not redirected"
                )

    def _on_service_change(self, name: str, _before: ServiceView | None, after: ServiceView | None) -> None:
        (self._redirected.add if after and after.service.redirects else self._redirected.discard)(name)
        previous = self._unserved.pop(name, None)
        for policy, backends in after.redirects if after else ():
            if policy.address and not any(each.state is BackendState.ACTIVE for each in backends.values()):
                self._unserved[name] = policy, previous[1] if previous else time.monotonic()

    def _on_pod_change(self, before: Pod | None, pod: Pod) -> None:
        if not self._pods:
            self._has_pods_since = time.monotonic()
        if pod.identity and not pod.disconnecting:
            self._pods[pod.id] = pod
        else:
            self._pods.pop(pod.id, None)
        for namespace in {pod.namespace, (before or pod).namespace}:
            self.refresh(namespace)

    def _find(self, service: Service) -> tuple[LocalRedirect, ...]:
        if not service.redirects:
            return ()
        return tuple(
            LocalRedirect(each, self._host_backends(service, each) | dict(self._backends(service, each)))
            for each in service.redirects
        )

    def _host_backends(self, service: Service, policy: Redirect) -> dict[str, Backend]:
        """Return the backends with ``hostNetwork``. Of several pods, a ready one counts."""
        unready = Backend(service.generation, BackendState.UNREADY, node=self._node)
        ready, rows = replace(unready, state=BackendState.ACTIVE), self.on_host_network()
        found: dict[str, Backend] = {}
        if rows is None:
            ports = {(each.target, each.protocol) for each in policy.ports}
            kept = {
                unpack_ip(each.address) for each in self._programmed(service) if (each.port, each.protocol) in ports
            }
            found = dict.fromkeys(map(ip_text, kept & self._own), ready)
        for key, row in sorted((rows or {}).items(), key=lambda each: (each[1].is_ready, each[0].name)):
            if key.namespace == policy.namespace and selects(policy.selector, dict(row.labels)):
                found |= dict.fromkeys(row.host_addresses, replace(ready if row.is_ready else unready, pod=key.name))
        if found and policy.skips_backends:  # the pod's addresses may be other ones of the node
            return dict.fromkeys(self.socket_addresses, unready) | found
        return found

    def _backends(self, service: Service, policy: Redirect) -> Iterator[tuple[str, Backend]]:
        for pod in self._pods.values():
            is_candidate = pod.namespace == policy.namespace and not gateway_of(pod.labels)
            if is_candidate and selects(policy.selector, split_workload(pod.labels)[0]):
                is_ready = self.is_ready(pod) if pod.uid else True
                if is_ready is None:
                    is_ready = self._was_ready(service, pod)
                state = BackendState.ACTIVE if is_ready else BackendState.UNREADY
                backend = Backend(service.generation, state, node=self._node, pod=pod.name)
                yield from ((address, backend) for address in pod.addresses if address)

    def _was_ready(self, service: Service, pod: Pod) -> bool:
        addresses = {parse_packed(address) for address in pod.addresses if address}
        return any(each.address in addresses for each in self._programmed(service))

    def _programmed(self, service: Service) -> Iterator[BackendEntry]:
        """Yield the backends to which the kernel redirects a Service's new flows."""
        backends = split_by_map(self._maps.held.get(service.id, NO_ENTRIES))[BACKENDS]
        for key, flags in split_pairs(backends, BACKENDS).items():
            if U32.unpack(flags) & BackendFlag.IN_REDIRECT_SET:
                yield BackendEntry.unpack(key)
