"""Decides which etcd keys belong to the saved state. No I/O."""

from collections.abc import Iterable
from enum import Enum, auto

import msgspec

from cilia.contracts.gateway_secrets import access_keys
from cilia.contracts.keys import Keys
from cilia.contracts.node_addresses import address_keys, held_keys
from cilia.contracts.origins import is_imported
from cilia.contracts.pod_criteria import counted_keys, relabelling_key
from cilia.contracts.principals import ELECTED
from cilia.contracts.services import Service
from cilia.contracts.tables import PolicyObject


class Saving(Enum):
    """When a change of a key is saved."""

    NEVER = auto()
    BATCHED = auto()
    """Within seconds. The key changes often, and an agent or a remote cluster can supply it too."""
    AT_ONCE = auto()


class _Origin(msgspec.Struct, frozen=True):
    """The fields that show the origin of a ``ServiceObject``, a secret or an allocation."""

    author: str = ""
    service: Service | None = None


class SavedKeys:
    """The choice for one cluster.

    Attributes:
        rules: The decision for each key prefix. The longest prefix wins.
        prefixes: The prefixes that contain all saved keys.
    """

    def __init__(self, cluster: str) -> None:
        keys = Keys(cluster)
        self._marks = keys.loadbalancer + "marks/"
        self._importable = (keys.policies, keys.services, keys.objects, keys.policy_secrets, keys.allocations)
        # A redirect's allocation does not show its origin, and is only deleted with its object.
        # After an invalid edit, only etcd has the enforced version of an egress gateway policy.
        self._always = keys.services + "CiliumLocalRedirectPolicy/", keys.objects + "CiliumEgressGatewayPolicy/"
        requested = (
            *(*self._importable, self._marks, keys.secrets_version, keys.pools, keys.encryption, keys.numbering),
            *(keys.remotes, keys.secrets, keys.remote_gateways, keys.mesh_generation),
            *(*map(keys.format_version, ELECTED), *map(keys.clear_secrets, ELECTED)),
        )
        reserved = (
            *(keys.nodes, keys.blocks, keys.former_grants, keys.node_labels),
            *(keys.identities, keys.identity_values, keys.identity_refs, address_keys(keys), held_keys(keys)),
            *(keys.remote_nodes, keys.remote_identities, keys.remote_encryption, keys.remote_selectors),
            counted_keys(keys),  # so that pods keep their identities while the policies are imported
            keys.loadbalancer + "gateway-reports/",  # so that no Gateway's status flaps
            keys.hosts.root,  # so that each node's confirmed host version stays resolved
        )
        derived = (
            *(
                keys.endpoints,
                keys.stale,
                keys.identities_unused,
                keys.findings,
                keys.policy_cause,
                relabelling_key(keys),
            ),
            *(keys.standings, keys.remote_endpoints, keys.remote_backends, keys.mesh_replicas, keys.export.root),
            *(keys.histories, keys.leaders, keys.fences, keys.all_progress, keys.deleted_addresses),
            *(keys.loadbalancer + "head", keys.loadbalancer + "precedence", keys.loadbalancer + "announced"),
            *(access_keys(keys), keys.loadbalancer + "gateway-settings", keys.loadbalancer + "egress-reports/"),
        )
        renamed = (keys.policy_revisions, keys.service_revisions, keys.flows)  # recent.py saves them under other keys
        self.rules = {
            **dict.fromkeys(requested, Saving.AT_ONCE),
            **dict.fromkeys(reserved, Saving.BATCHED),
            **dict.fromkeys((*derived, *renamed), Saving.NEVER),
        }
        self._requested, self._reserved, self.prefixes = requested, reserved, (*requested, *reserved)

    def saving_of(self, key: str, value: bytes) -> Saving:
        """Return when a record is saved. A value that cannot be decoded counts as a user's."""
        if not key.startswith(self._requested):
            return Saving.BATCHED if key.startswith(self._reserved) else Saving.NEVER
        if key.startswith(self._marks) and "@" in key.removeprefix(self._marks).partition(",")[0]:
            return Saving.NEVER  # the result of a health check
        if key.startswith(self._importable) and not key.startswith(self._always) and _is_from_kubernetes(value):
            return Saving.NEVER
        return Saving.AT_ONCE

    def select(self, records: Iterable[tuple[str, bytes]]) -> dict[str, bytes]:
        """Return the records that a rebuilt etcd gets back under the same keys."""
        return {key: value for key, value in records if self.saving_of(key, value) is not Saving.NEVER}


def _is_from_kubernetes(value: bytes) -> bool:
    try:
        if value.startswith(b"["):
            return is_imported(msgspec.json.decode(value, type=PolicyObject).author)
        origin = msgspec.json.decode(value, type=_Origin)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return False
    return is_imported(origin.author) or bool(origin.service and origin.service.is_imported)
