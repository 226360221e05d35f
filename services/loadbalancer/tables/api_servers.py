"""Keeps the connections of a Kubernetes API server that is shutting down. No I/O.

Unlike a pod, an API server leaves its EndpointSlice without a terminating state, and then finishes
its requests. Cilia therefore keeps it as an unready backend, for as long as its address still
belongs to the policy entity ``kube-apiserver``.
"""

from collections.abc import Collection, Set

from cilia.contracts.service_objects import ListedBackend, ServiceSpec, SliceSpec
from cilia.contracts.services import BackendState


def lingering_slice(spec: ServiceSpec, slices: Collection[SliceSpec], held: Set[str]) -> SliceSpec:
    """Return a slice with the held addresses that the Service's own slices no longer list."""
    ports = {port.name: port.target or port.port for port in spec.ports if isinstance(port.target, int)}
    for part in slices:
        ports |= part.ports
    gone = held - {backend.address for part in slices for backend in part.backends}
    backends = tuple(ListedBackend(address, state=BackendState.UNREADY) for address in sorted(gone))
    return SliceSpec(name="", service=spec.name, ports=ports, backends=backends, is_imported=True)
