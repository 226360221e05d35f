"""Keeps Python modules and names importable from where a release had them (docs/compatibility.md).

:data:`MODULES` lists moved modules, and :data:`ALIASES` lists moved or renamed names. A module with
old names ends with ``keep_old_names(__name__)``. Type checkers see neither table, so that new code
uses the current names.
"""

import sys
from collections.abc import Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final


def _moved(module: str, names: str) -> dict[str, str]:
    return {name: f"cilia.contracts.{module}:{name}" for name in names.split()}


def _renamed(module: str, **names: str) -> dict[str, dict[str, str]]:
    return {module: {old: f"{module}:{new}" for old, new in names.items()}}


def _grouped(package: str, modules: str) -> dict[str, str]:
    """Return the entries for modules that moved from a package's parent into the package."""
    return {f"{package.rpartition('.')[0]}.{name}": f"{package}.{name}" for name in modules.split()}


MODULES: Final[Mapping[str, str]] = {
    **_grouped("cilia.concurrency", "backoff cancellation deadline mailbox notify pace"),
    **_grouped("cilia.diagnostics", "health logs metrics otlp redaction telemetry"),
    **_grouped("cilia.configuration", "config"),
    **_grouped("cilia.files", "disk"),
    **_grouped("cilia.net", "listener netns spans tls"),
    **_grouped("cilia.process", "lifecycle"),
    **_grouped("cilia.rpc", "calls pauses reports settings"),
    **_grouped("cilia.flows", "observation selection traffic"),
    **_grouped(
        "cilia.commands.admin",
        "backup cleanup completion config install pki pki_servers restore uninstall upgrade version",
    ),
    **_grouped("cilia.commands.network", "identity ip ipam map map_entries node"),
    **_grouped("cilia.commands.observe", "at events flows monitor ui"),
    **_grouped("cilia.commands.local", "cluster containers engine"),
    **{
        f"cilia.commands.status.{name}": f"cilia.client.status.{name}"
        for name in ("agents", "checks", "connectivity", "mesh", "report", "survey")
    },
    "cilia.commands.observe.words": "cilia.client.flows.descriptions",
    "cilia.commands.remotes": "cilia.client.mesh",
    "cilia.commands.screen.data": "cilia.client.data",
    "cilia.commands.local_clusters": "cilia.localcluster.discovery",
    "cilia.kvstore.witnesses": "cilia.kvstore.restore_detector",
    "cilia.commands.identify": "cilia.net.identify",
}
"""Old module path -> current module path."""

ALIASES: Final[Mapping[str, Mapping[str, str]]] = {
    "cilia.cluster.local": {"LocalCluster": "cilia.localcluster.cluster:LocalCluster"},
    "laboratory.cluster": {"LocalCluster": "cilia.localcluster.cluster:LocalCluster"},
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
    **_renamed("cilia.bus.connection", LONGEST_PAUSE_SECONDS="MAX_PAUSE_SECONDS"),
    **_renamed("cilia.contracts.ipam", MOST_NODE_ADDRESSES="MAX_NODE_ADDRESSES"),
    **_renamed("cilia.contracts.labels", MOST_LABELS="MAX_LABELS", MOST_LABEL="MAX_LABEL_LENGTH"),
    **_renamed("cilia.contracts.names", LONGEST_NODE="MAX_NODE_NAME_LENGTH", MOST_TEXT="MAX_TEXT_LENGTH"),
    **_renamed("cilia.contracts.node_health", MOST_AILING="MAX_UNHEALTHY_PEERS"),
    **_renamed("cilia.contracts.principals", LONGEST_NAME="MAX_NAME_LENGTH"),
    **_renamed("cilia.contracts.services", MOST_BACKENDS="MAX_BACKENDS"),
    **_renamed("cilia.kvstore", Witnesses="RestoreDetector"),
    **_renamed("cilia.owner.leadership", office="leader_fence"),
    **_renamed("cilia.table.resync", LONGEST_PAUSE_SECONDS="MAX_PAUSE_SECONDS"),
    **_renamed("cilia.table.shards", MOST_ASKED="MAX_REQUESTED"),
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


class _MovedModules:
    """Import finder and loader that resolves an old module path to the current module object."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # importlib.abc.Loader is not the base class, because importing it slows every command.
        return ModuleSpec(name, self) if name in MODULES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(MODULES[module.__name__])


def keep_old_modules() -> None:
    """Make the paths in :data:`MODULES` importable. Python tries them after its normal search."""
    sys.meta_path.append(_MovedModules())
