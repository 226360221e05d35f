"""Indexes the backends that remote clusters share, and tracks which clusters are draining.

The mesh component has already checked that each cluster may share those addresses.
"""

from typing import Final

from msgspec.json import decode

from cilia.contracts.mesh import SharedBackend, Standing
from cilia.contracts.names import is_label, is_subdomain
from cilia.net.spans import address_at, number_of
from services.loadbalancer.state.index import Index

MAX_NAME_LENGTH: Final = 253


def read_shared(key: str, value: bytes) -> SharedBackend:
    """Decode the backend under ``<cluster>/<namespace>/<name>/<address>``.

    Raises:
        ValueError: The backend does not match its key, or agents could not program it.
    """
    found, (cluster, _, rest) = decode(value, type=SharedBackend), key.partition("/")
    if not is_label(cluster) or rest != f"{found.service}/{found.address}":
        raise ValueError(f"its key does not match backend {found.address} of {found.service}")
    if address_at(number_of(found.address)) != found.address:
        raise ValueError(f"{found.address} is not in canonical form")
    if not all(0 <= number <= 0xFFFF for number in (found.weight, *(port for _, _, port in found.ports))):
        raise ValueError("a port or the weight exceeds 16 bits")
    if found.pod and not is_subdomain(found.pod):  # it becomes part of the key of a mark
        raise ValueError("its pod name is invalid")
    if max(len(found.node), len(found.zone)) > MAX_NAME_LENGTH:
        raise ValueError(f"its node or zone has more than {MAX_NAME_LENGTH} characters")
    return found


def read_draining(value: bytes) -> bool:
    """Return True if a remote cluster's status record marks it as draining."""
    return decode(value, type=Standing).is_draining


class Remotes:
    """The backends of all remote clusters, including those that no local Service uses.

    Attributes:
        backends: Indexed by Service, and then by cluster and address.
    """

    def __init__(self) -> None:
        self.backends = Index[str, tuple[str, str], SharedBackend]()
        self.draining: set[str] = set()
