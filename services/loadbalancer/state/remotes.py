"""Indexes the Service backends that remote clusters share with this cluster.

It also tracks the remote clusters whose backends are being drained.

The mesh component has already checked that each cluster may share those addresses.
"""

from typing import Final

from msgspec.json import decode

from cilia.contracts.mesh import SharedBackend, Standing
from cilia.contracts.names import is_label, is_subdomain
from cilia.model.allocation.index import Index
from cilia.runtime.net.spans import int_to_ip, ip_to_int

MAX_NAME_LENGTH: Final = 253


def read_shared(key: str, value: bytes) -> SharedBackend:
    """Decode the backend under ``<cluster>/<namespace>/<name>/<address>``.

    Raises:
        ValueError: The backend does not match its key, or agents could not program it.
    """
    found, (cluster, _, rest) = decode(value, type=SharedBackend), key.partition("/")
    if not is_label(cluster) or rest != f"{found.service}/{found.address}":
        raise ValueError(f"the etcd key does not match backend {found.address} of {found.service}")
    if int_to_ip(ip_to_int(found.address)) != found.address:
        raise ValueError(f"{found.address} is not in canonical form")
    if not all(0 <= number <= 0xFFFF for number in (found.weight, *(port for _, _, port in found.ports))):
        raise ValueError("the remote backend's port or weight is not in the range 0 to 65535")
    if found.pod and not is_subdomain(found.pod):  # it becomes part of the key of a mark
        raise ValueError("the remote backend's pod name is invalid")
    if max(len(found.node), len(found.zone)) > MAX_NAME_LENGTH:
        raise ValueError(f"the remote backend's node or zone name has more than {MAX_NAME_LENGTH} characters")
    return found


def read_draining(value: bytes) -> bool:
    """Return True if a remote cluster's status record marks it as draining."""
    return decode(value, type=Standing).is_draining


class RemoteBackends:
    """The backends of all remote clusters, including those that no local Service uses.

    Attributes:
        backends: Indexed by Service, and then by cluster and address.
    """

    def __init__(self) -> None:
        self.backends = Index[str, tuple[str, str], SharedBackend]()
        self.draining: set[str] = set()
