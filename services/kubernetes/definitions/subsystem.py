"""Creates and upgrades the CRDs, on the leader. It never deletes them.

The Helm chart contains no CRDs, because Helm never upgrades a chart's CRDs, and deletes templated
ones together with all their objects.
"""

import asyncio
import logging
from typing import Any, Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from services.kubernetes.api import resources
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.writer import Writer
from services.kubernetes.definitions.resources import (
    CLASS_CONFIG,
    DEFINITIONS,
    EDITION,
    EDITION_LABEL,
    NODE_CONFIG,
    Definition,
)
from services.kubernetes.term import Term

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 300.0
"""Interval at which the CRDs are checked, and restored if they were deleted or replaced."""
Manifest = dict[str, Any]

CILIUM_SCHEMA_LABEL: Final = "io.cilium.k8s.crd.schema.version"
"""Cilium's schema version label. It is removed, so that a reinstalled Cilium restores its CRD."""


async def register(api: Writer, definition: Definition, *, beside_cilium: bool = False) -> None:
    """Create or upgrade a definition. It is left alone if it is current, or Cilium still uses it.

    Raises:
        Unavailable: The server refused, or the definition changed meanwhile.
    """
    kind = resources.DEFINITIONS
    try:
        found = await api.client.call(Request("GET", kind.path(definition.name)), Manifest)
    except NotFound:
        await api.create(kind, definition.manifest())
    else:
        if beside_cilium and CILIUM_SCHEMA_LABEL in found["metadata"].get("labels", {}):
            return
        if not definition.is_upgraded or is_current(found["metadata"].get("labels", {})):
            return
        await api.replace(kind, definition.name, upgrade(found, definition))
    log.info("registered a CRD", extra={"definition": definition.name, "edition": EDITION})


async def keep_registered(
    term: Term, *, has_gateway_api: bool = False, has_node_configs: bool = False, beside_cilium: bool = False
) -> None:
    """Keep all CRDs registered until cancelled. A rejected CRD does not block the others."""
    backoff = Backoff(0.5, 30.0)
    wanted = [*DEFINITIONS, *[CLASS_CONFIG] * has_gateway_api, *[NODE_CONFIG] * has_node_configs]
    while True:
        is_done = True
        for definition in wanted:
            try:
                await register(term.api, definition, beside_cilium=beside_cilium)
            except Unavailable as error:
                log.warning("failed to register CRD %s, will retry: %s", definition.name, error)
                is_done = False
        if is_done:
            backoff.reset()
        await asyncio.sleep(CHECK_SECONDS if is_done else backoff.next_seconds())


# Computes the upgrade of a CRD that Cilium or an older Cilia installed.


def is_current(labels: dict[str, str]) -> bool:
    """Return True if a CRD's labels show this schema edition or a later one."""
    edition = labels.get(EDITION_LABEL, "")
    return edition.isdecimal() and int(edition) >= EDITION


def upgrade(found: Manifest, definition: Definition) -> Manifest:
    """Return the replacement for a CRD. It keeps the ``resourceVersion``, to detect conflicts.

    Third-party labels and annotations are kept. An unknown API version is kept too, while objects
    may be stored in it. Such objects move to Cilia's storage version when they next change.
    """
    wanted = definition.manifest()
    labels = {key: value for key, value in found["metadata"].get("labels", {}).items() if key != CILIUM_SCHEMA_LABEL}
    stored = set(found.get("status", {}).get("storedVersions") or ()).difference(definition.versions)
    kept = [version | {"storage": False} for version in found["spec"]["versions"] if version["name"] in stored]
    return {
        "metadata": found["metadata"] | {"labels": labels | wanted["metadata"]["labels"]},
        "spec": wanted["spec"] | {"versions": [*wanted["spec"]["versions"], *kept]},
    }
