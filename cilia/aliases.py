"""The table of public Python names that have moved since a release (docs/compatibility.md).

A module with old names ends with ``keep_old_names(__name__)``. Type checkers do not see these
names, so that new code uses the current ones.
"""

import sys
from collections.abc import Mapping
from typing import Final


def _moved(module: str, names: str) -> dict[str, str]:
    return {name: f"cilia.contracts.{module}:{name}" for name in names.split()}


ALIASES: Final[Mapping[str, Mapping[str, str]]] = {
    "cilia.cluster.local": {"LocalCluster": "laboratory.cluster:LocalCluster"},
    "cilia.contracts.explanations": {
        "Party": "cilia.contracts.explanations:PeerSelector",
        "RulePlace": "cilia.contracts.explanations:RulePath",
    },
    "cilia.contracts.flows": {
        "ALLOWED": "cilia.contracts.flows:PolicyVerdict.ALLOWED",
        "AUDITED": "cilia.contracts.flows:PolicyVerdict.AUDITED",
        "DENIED": "cilia.contracts.flows:PolicyVerdict.DENIED",
        "FlowEnd": "cilia.contracts.flows:RecordedPeer",
        "SeenEnd": "cilia.contracts.flows:FlowPeer",
        "SeenFlow": "cilia.contracts.flows:DistinctFlow",
    },
    "cilia.contracts.identities": _moved("retired", "CLUSTER_ID_SHIFT LAST_ALLOCATED cluster_range"),
    "cilia.contracts.ids": _moved("retired", "LeaseId"),
    "cilia.contracts.keys": {"Book": "cilia.contracts.keys:RecordSummary", "Held": "cilia.contracts.keys:FormerGrant"},
    "cilia.contracts.messages": {
        **_moved("drift", "ForeignChange"),
        **_moved("flow_events", "Flow FlowBatch"),
        **_moved("identity_service", "AllocateIdentity AllocatePrefixes Allocated ReleaseIdentity"),
        **_moved("identity_service", "PublishEndpoint Published WithdrawEndpoint"),
        **_moved("ipam", "Granted GrowBlocks Heartbeat RegisterNode Registered ShrinkBlocks UnregisterNode"),
        **_moved("policies", "ApplyPolicies DeletePolicies SyncPolicies PolicyFile"),
        **_moved("policies", "NodeForecast PoliciesChanged PolicyChange"),
        **_moved("realisation", "Acknowledgement NodeRealised Realised WaitRealised"),
    },
    "cilia.contracts.tables": {
        **_moved("distribution", "Beacon Delta SnapshotChunk SnapshotRequest"),
        **_moved("retired", "TABLES"),
        "Parcel": "cilia.contracts.distribution:DeltaBatch",
    },
}
"""Module -> old name -> its current place, as ``module:name``."""


def keep_old_names(module: str) -> None:
    """Make a module resolve its old names on first use (PEP 562)."""

    def resolve(name: str) -> object:
        if name not in ALIASES[module]:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        from pkgutil import resolve_name  # most processes use no old name

        return resolve_name(ALIASES[module][name])

    vars(sys.modules[module])["__getattr__"] = resolve
