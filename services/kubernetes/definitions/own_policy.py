"""Maintains the policy ``cilia-control-plane``, which denies pods access to Cilia's own servers.

The chart cannot contain this policy, because its CRD does not exist at the first installation. It
has Helm's marks and field manager, because the chart of release 0.4 may have written it.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.objects import Metadata, Object, Part
from services.kubernetes.api.resources import CLUSTER_ROLES, IMPORTED
from services.kubernetes.api.writer import Writer
from services.kubernetes.config import Config
from services.kubernetes.term import Term

log = logging.getLogger(__name__)

NAME: Final = "cilia-control-plane"
POLICIES: Final = IMPORTED["CiliumClusterwideNetworkPolicy"]
CHECK_SECONDS: Final = 10.0
_OWNER: Final = "cilia-kubernetes"
"""The chart's ClusterRole. Kubernetes deletes the policy with it when Cilia is uninstalled."""
_LABELS: Final = {
    "app.kubernetes.io/name": "cilia",
    "app.kubernetes.io/component": "control-plane",
    "app.kubernetes.io/managed-by": "Helm",
}


class _Metadata(Metadata, frozen=True):
    annotations: dict[str, str] | None = None
    owner_references: tuple[Part, ...] = ()


class _Policy(Part, frozen=True):
    metadata: _Metadata = _Metadata()
    spec: object = None


class OwnPolicy:
    """Keeps the policy as configured.

    Attributes:
        warnings: Why the last attempt failed, for ``cilia status``.
    """

    def __init__(self, config: Config) -> None:
        self._config = config
        self.warnings: tuple[str, ...] = ()

    async def run(self, term: Term) -> None:
        """Check the policy periodically, until cancelled."""
        backoff = Backoff(0.5, CHECK_SECONDS)
        try:
            while True:
                try:
                    await sync_policy(term.api, self._config.helm_release, self._config.protected_ports)
                except Unavailable as error:
                    self.warnings = (f"failed to update the policy {NAME}, will retry: {error}",)
                    await backoff.sleep()
                else:
                    self.warnings = ()
                    await asyncio.sleep(CHECK_SECONDS)
        finally:
            self.warnings = ()


async def sync_policy(api: Writer, release: str, ports: Sequence[int]) -> None:
    """Create or repair the policy. Without ports, delete it if it belongs to the Helm release.

    Raises:
        NotFound: The policy's CRD is not registered yet.
        Unavailable: The API server does not respond, or refuses.
    """
    namespace, _, name = release.partition("/")
    of_release = {"meta.helm.sh/release-namespace": namespace, "meta.helm.sh/release-name": name}
    found = _Policy()
    with suppress(NotFound):
        found = await api.client.call(Request("GET", POLICIES.path(NAME)), _Policy)
    is_of_release, spec = of_release.items() <= (found.metadata.annotations or {}).items(), _make_spec(ports)
    if not ports:
        if is_of_release:
            await api.delete(POLICIES, found.metadata)
            log.info("deleted the policy %s", NAME)
    elif not (found.spec == spec and is_of_release and found.metadata.owner_references):
        await _apply(api, of_release, spec)
        log.info("wrote the policy %s", NAME)


def _make_spec(ports: Sequence[int]) -> object:
    denied = [{"port": str(port), "protocol": "TCP"} for port in ports]
    return {
        "description": "Denies pods access to Cilia's NATS, etcd and certificate issuer.",
        "endpointSelector": {},
        "enableDefaultDeny": {"egress": False},
        "egressDeny": [{"toEntities": ["host", "remote-node"], "toPorts": [{"ports": denied}]}],
    }


async def _apply(api: Writer, annotations: dict[str, str], spec: object) -> None:
    """Write by server-side apply, for which RBAC can restrict even ``create`` to one name."""
    role = await api.client.call(Request("GET", CLUSTER_ROLES.path(_OWNER)), Object)
    owner = {
        "apiVersion": CLUSTER_ROLES.api_version,
        "kind": CLUSTER_ROLES.kind,
        "name": _OWNER,
        "uid": role.metadata.uid,
    }
    metadata = {"name": NAME, "labels": _LABELS, "annotations": annotations, "ownerReferences": [owner]}
    request = Request(
        "PATCH",
        POLICIES.path(NAME),
        query={"fieldManager": "helm", "force": "true"},
        body={"apiVersion": POLICIES.api_version, "kind": POLICIES.kind, "metadata": metadata, "spec": spec},
        content_type="application/apply-patch+yaml",
        fence=api.leading,
    )
    await api.client.call(request, Part)
