"""Computes the upgrade of a CRD that Cilium or an older Cilia installed. No I/O."""

from typing import Any, Final

from services.kubernetes.definitions.resources import EDITION, EDITION_LABEL, Definition

Manifest = dict[str, Any]

PEER_LABEL: Final = "io.cilium.k8s.crd.schema.version"
"""Label of Cilium's edition. Without it, its operator takes the definition back if it returns."""


def is_current(labels: dict[str, str]) -> bool:
    """Tell whether a definition with these labels is of our edition, or of a later one."""
    edition = labels.get(EDITION_LABEL, "")
    return edition.isdecimal() and int(edition) >= EDITION


def upgrade(found: Manifest, definition: Definition) -> Manifest:
    """Return what replaces a definition, on condition that it still is the one found.

    Others' labels and annotations stay. So does a version that we don't know, while objects may be
    stored in it: they are read as they are, and stored in ours when they next change.
    """
    wanted = definition.manifest()
    labels = {key: value for key, value in found["metadata"].get("labels", {}).items() if key != PEER_LABEL}
    stored = set(found.get("status", {}).get("storedVersions") or ()).difference(definition.versions)
    kept = [version | {"storage": False} for version in found["spec"]["versions"] if version["name"] in stored]
    return {
        "metadata": found["metadata"] | {"labels": labels | wanted["metadata"]["labels"]},
        "spec": wanted["spec"] | {"versions": [*wanted["spec"]["versions"], *kept]},
    }
