"""Parses the object that sets the cluster's enforcement mode, and a policy's audit annotation.

::

    apiVersion: cilia.io/v1
    kind: CiliaEnforcement
    metadata: {name: cluster}
    spec: {mode: default, audit: false, peerClusters: local}

The object is stored with the policies, so a change to it is written, recorded in the history and
acknowledged by nodes like a policy change.
"""

import json
from dataclasses import dataclass, replace
from typing import Final

from cilia.contracts.tables import policy_object_key
from cilia.manifests.documents import Mapping
from cilia.manifests.formats import Format
from cilia.model.policy.engine.events import ModeSet
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.rules import Clusters

ENFORCEMENT: Final = "CiliaEnforcement"
NAME: Final = "cluster"
KEY: Final = policy_object_key(ENFORCEMENT, "", NAME)
SHADOW: Final = "cilia.io/shadow"
"""If this annotation is ``"true"``, the policy's effect on flows is reported but not enforced."""
AUDIT: Final = "cilia.io/audit"
"""If this annotation is ``"true"``, traffic that only the policy denies is forwarded and
reported.
"""
_MODES: Final = tuple(mode.value for mode in Mode)
_CLUSTER_SCOPES: Final = tuple(each.value for each in Clusters)


@dataclass(frozen=True, slots=True)
class Enforcement:
    """Enforcement mode and audit of the cluster."""

    mode: Mode = Mode.DEFAULT
    audit: bool = False
    peer_clusters: Clusters = Clusters.LOCAL
    """The clusters of a mesh that a peer selector covers if it names no cluster."""

    @property
    def event(self) -> ModeSet:
        """The event that applies these settings to the engine."""
        return ModeSet(self.mode, self.audit, self.peer_clusters)

    def unaudited(self, options: Options) -> Options:
        """Return engine options with this mode and cluster scope, but without audit mode."""
        return replace(options, mode=self.mode, peer_clusters=self.peer_clusters)

    @property
    def document(self) -> str:
        """The object, as a user would write it."""
        spec = {"mode": self.mode.value, "audit": self.audit}
        if self.peer_clusters is not Clusters.LOCAL:
            spec["peerClusters"] = self.peer_clusters.value
        metadata = {"name": NAME}
        return json.dumps({"apiVersion": "cilia.io/v1", "kind": ENFORCEMENT, "metadata": metadata, "spec": spec})


def read_enforcement(body: Mapping) -> Enforcement:
    """Read the cluster's only CiliaEnforcement. Omitted fields get their defaults.

    Raises:
        BadPolicy: The object has the wrong name, an unknown field or an invalid value.
    """
    name = body.require("metadata").mapping().require("name")
    if name.text() != NAME:
        name.refuse(f"must be {NAME}: a cluster has only one {ENFORCEMENT}")
    spec = body.require("spec").mapping().only("mode", "audit", "peerClusters")
    mode, audit, clusters = spec.get("mode"), spec.get("audit"), spec.get("peerClusters")
    return Enforcement(
        Mode(mode.one_of(_MODES)) if mode is not None else Mode.DEFAULT,
        audit is not None and audit.boolean(),
        Clusters(clusters.one_of(_CLUSTER_SCOPES)) if clusters is not None else Clusters.LOCAL,
    )


def is_audited(body: Mapping) -> bool:
    """Return True if a policy's annotation turns audit mode on.

    Raises:
        BadPolicy: The annotation is neither "true" nor "false".
    """
    wanted = body.require("metadata").mapping().inner("annotations").get(AUDIT)
    return wanted is not None and wanted.one_of(("true", "false")) == "true"


FORMAT: Final = Format(lambda *_: ())
"""A CiliaEnforcement has no rules."""
