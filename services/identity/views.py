"""Presents pods and identities to the clients that list and watch them. No I/O."""

from typing import Any

from cilia.contracts.ids import Identity
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import IDENTITIES, Endpoint, EndpointKey, IdentityRow
from cilia.contracts.watches import WATCH_IDENTITIES, WATCH_PODS, IdentityItem, PodItem
from cilia.store.replica.watches.view import View
from cilia.table.publisher import TablePublisher


def make_views(
    identities: TablePublisher[Identity, IdentityRow], endpoints: TablePublisher[EndpointKey, Endpoint]
) -> tuple[View[Any, Any, Any], ...]:
    """Return the views of pods and of identities.

    Pods need no update when identities change, because a local pod's identity is stored no later
    than the pod, and keeps its labels.
    """

    def describe_pod(key: EndpointKey, row: Endpoint) -> PodItem | None:
        if cluster_of(row.node):
            return None
        identity = identities.changelog.rows.get(IDENTITIES.shard(row.identity), {}).get(row.identity)
        labels = identity.labels if identity else ()
        return PodItem(
            _pod_key(key),
            row.namespace,
            row.name,
            row.node,
            row.id,
            row.identity,
            labels,
            row.ipv4,
            row.ipv6,
            row.owner,
        )

    return (
        View(WATCH_PODS, endpoints, describe_pod, key_text=_pod_key, row_fields=("namespace", "name")),
        View(WATCH_IDENTITIES, identities, lambda key, row: IdentityItem(str(key), key, row.labels)),
    )


def _pod_key(key: EndpointKey) -> str:
    return f"{key.node}/{key.id}"
