"""Computes the upgrade of a CRD that Cilium or an older Cilia installed. No I/O."""

from typing import Any, Final

from services.kubernetes.definitions.resources import EDITION, EDITION_LABEL, Definition

Manifest = dict[str, Any]

CILIUM_SCHEMA_LABEL: Final = "io.cilium.k8s.crd.schema.version"
"""Cilium's schema version label. It is removed, so that a reinstalled Cilium restores its CRD."""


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
