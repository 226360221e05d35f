"""Keeps the Python import paths of earlier releases working (docs/reference/compatibility.md).

:data:`MODULES` lists moved modules, and :data:`ALIASES` lists moved or renamed names. Importing
``cilia`` installs import hooks for both tables, so the modules need no code of their own. Type
checkers see neither table, so that new code uses the current names.
"""

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Final


def _moved(module: str, names: str) -> dict[str, str]:
    """Return the entries for names that moved to ``module``; a renamed one is ``old=new``."""
    return {name.split("=")[0]: f"cilia.{module}:{name.split('=')[-1]}" for name in names.split()}


def _renamed(module: str, **names: str) -> dict[str, dict[str, str]]:
    return {module: {old: f"{module}:{new}" for old, new in names.items()}}


def _grouped(package: str, modules: str) -> dict[str, str]:
    """Return the entries for modules that moved from a package's parent into the package."""
    return {f"{package.rpartition('.')[0]}.{name}": f"{package}.{name}" for name in modules.split()}


_DOCKER_DRIVER: Final = "desired host inventory plugin proxy reconciler resolver restarts routes server"
_REPLICA_MODULES: Final = """barrier cache config formats history informer leadership marks migrations mirror
optional_tables origins resources restore_lock service unreadable vault"""
MODULES: Final[Mapping[str, str]] = {
    **_grouped("cilia.concurrency", "backoff cancellation deadline mailbox notify"),
    **_grouped("cilia.diagnostics", "health logs metrics otlp redaction telemetry"),
    **_grouped("cilia.configuration", "config"),
    **_grouped("cilia.files", "disk"),
    **_grouped("cilia.net", "listener netns spans tls"),
    **_grouped("cilia.process", "lifecycle"),
    **_grouped("cilia.rpc", "calls reports settings"),
    **_grouped("cilia.flows", "observation selection traffic"),
    **_grouped(
        "cilia.commands.admin",
        "backup cleanup completion config install pki pki_servers restore uninstall upgrade version",
    ),
    **_grouped("cilia.commands.network", "identity ip ipam map map_entries node"),
    **_grouped("cilia.commands.observe", "at events flows monitor ui"),
    **_grouped("cilia.commands.local", "cluster"),
    **{
        f"cilia.commands.{package}{name}": f"cilia.docker.{name}"
        for package, names in (("", "containers engine"), ("local.", "containers engine"), ("docker.", _DOCKER_DRIVER))
        for name in names.split()
    },
    **{
        f"cilia.commands.status.{name}": f"cilia.client.status.{name}"
        for name in ("agents", "checks", "connectivity", "mesh", "report")
    },
    "cilia.commands.observe.words": "cilia.client.flows.descriptions",
    "cilia.commands.remotes": "cilia.client.mesh",
    "cilia.commands.screen.data": "cilia.client.data",
    "cilia.commands.local_clusters": "cilia.localcluster.discovery",
    "cilia.kvstore.witnesses": "cilia.kvstore.restore_detector",
    "cilia.commands.identify": "cilia.net.identify",
    **{f"cilia.owner.{name}": f"cilia.replica.{name}" for name in _REPLICA_MODULES.split()},
    "cilia.client.status.survey": "cilia.client.status.responses",
    "cilia.commands.connectivity.judgement": "cilia.commands.connectivity.evaluation",
    "cilia.commands.connectivity.ways": "cilia.commands.connectivity.paths",
    "cilia.commands.endings": "cilia.commands.exit_codes",
    "cilia.commands.mesh.words": "cilia.commands.mesh.formatting",
    "cilia.commands.policy.dns_cache": "cilia.client.verdicts.dns_cache",
    "cilia.commands.policy.frontends": "cilia.client.verdicts.frontends",
    "cilia.commands.service_names": "cilia.client.service_names",
    "cilia.commands.policy.learnt": "cilia.client.verdicts.dns_cache",
    "cilia.commands.policy.verbs": "cilia.commands.policy.subcommands",
    "cilia.commands.service.words": "cilia.commands.service.formatting",
    "cilia.commands.status.survey": "cilia.client.status.responses",
    "cilia.concurrency.pace": "cilia.concurrency.time_slice",
    "cilia.concurrency.tempo": "cilia.concurrency.lease_timing",
    "cilia.hubble.notices": "cilia.hubble.notifications",
    "cilia.owner": "cilia.replica",
    "cilia.owner.pod_pools": "cilia.allocation.pod_pools",
    "cilia.owner.survivors": "cilia.replica.live_rows",
    "cilia.owner.vitals": "cilia.replica.health_checks",
    "cilia.pace": "cilia.concurrency.time_slice",
    "cilia.pauses": "cilia.rpc.stalls",
    "cilia.policy.engine.misjudging": "cilia.policy.engine.wrong_verdicts",
    "cilia.policy.explain.judgement": "cilia.policy.explain.evaluation",
    "cilia.policy.explain.parties": "cilia.policy.explain.flow_ends",
    "cilia.policy.observed.judge": "cilia.policy.observed.evaluator",
    "cilia.policy.observed.parties": "cilia.policy.observed.flow_ends",
    "cilia.reach.patience": "cilia.reach.timeouts",
    "cilia.relay.census": "cilia.relay.node_statuses",
    "cilia.relay.notices": "cilia.relay.notifications",
    "cilia.rpc.pauses": "cilia.rpc.stalls",
    "services.agent.proxy": "services.agent.security.proxy",
    "services.agent.proxy.names": "services.agent.security.proxy.names",  # in the manual of release 0.3
}
"""Old module path -> current module path."""

ALIASES: Final[Mapping[str, Mapping[str, str]]] = {
    "cilia.cluster.local": {"LocalCluster": "cilia.localcluster.cluster:LocalCluster"},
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
    "cilia.contracts.identities": _moved("contracts.retired", "CLUSTER_ID_SHIFT LAST_ALLOCATED cluster_range"),
    "cilia.contracts.ids": _moved("contracts.retired", "LeaseId"),
    "cilia.contracts.keys": {"Book": "cilia.contracts.keys:RecordSummary", "Held": "cilia.contracts.keys:FormerGrant"},
    "cilia.contracts.messages": {
        **_moved("contracts.drift", "ForeignChange"),
        **_moved("contracts.flow_events", "Flow FlowBatch"),
        **_moved("contracts.identity_service", "AllocateIdentity AllocatePrefixes Allocated ReleaseIdentity"),
        **_moved("contracts.identity_service", "PublishEndpoint Published WithdrawEndpoint"),
        **_moved("contracts.ipam", "Granted GrowBlocks Heartbeat RegisterNode Registered ShrinkBlocks UnregisterNode"),
        **_moved("contracts.policies", "ApplyPolicies DeletePolicies SyncPolicies PolicyFile"),
        **_moved("contracts.policies", "NodeForecast PoliciesChanged PolicyChange"),
        **_moved("contracts.realisation", "Acknowledgement NodeRealised Realised WaitRealised"),
    },
    "cilia.contracts.permissions": {
        **_moved("contracts.retired", "TIMELINE_CALLS"),
        "TABLES": "cilia.contracts.retired:TABLES_BY_OWNER",
    },
    "cilia.contracts.tables": {
        **_moved("contracts.distribution", "Beacon Delta SnapshotChunk SnapshotRequest"),
        **_moved("contracts.retired", "TABLES"),
        "Parcel": "cilia.contracts.distribution:DeltaBatch",
    },
    "cilia.commands.observe.filters": {
        **_moved(
            "client.flows.filters", "VERDICTS TYPES FLAGS=TCP_FLAG_BITS FAMILIES REASONS ENTITIES RECORDS_SECONDS"
        ),
        **_moved("client.flows.filters", "NAMED=NAME_FILTERS at_home=localize_term at_side=side_filter"),
        **_moved("client.flows.filters", "THIS_CLUSTER OURS=LOCAL_SELECTOR SIDES=SIDE_PREFIXES Term read_peers"),
        **_moved("client.flows.filters", "values_of=term_values namespaces_of wanted_flows read_term"),
    },
    "cilia.commands.observe.record": _moved("client.flows.recorded", "as_event"),
    "cilia.commands.output": {
        **_moved("client.formatting", "NAMED=MAX_NAMES join_addresses name_some=join_few count"),
        **_moved("client.formatting", "format_time format_age format_bytes format_volume"),
        "PATIENCE_SECONDS": "cilia.commands.output:SLOW_SECONDS",
    },
    "cilia.commands.policy.explain": _moved("client.explanations", "describe_mismatch describe_reason"),
    "cilia.commands.session": _moved(
        "client.session",
        "READ_SECONDS SILENCE_SECONDS=NEXT_REPLY_SECONDS LAST_SECONDS=LATE_REPLY_SECONDS CHANGE_SECONDS choose_endpoint",
    ),
    "cilia.hubble.filters": _moved("hubble.event_filters", "VERDICTS"),
    "cilia.hubble.flows": {
        **_moved("hubble.encoder", "TEMPLATES=MAX_TEMPLATES FlowEncoder"),
        **_moved("hubble.events", "DROP"),
        **_moved("hubble.headers", "WITH_PORTS ICMP_TYPES"),
        "TRACE_POINTS": "cilia.hubble.events:HOOK_POINTS",
    },
    **_renamed("cilia.balancing.backends", MOST_HINTS="MAX_HINTS"),
    **_renamed(
        "cilia.balancing.choices",
        MOST_AFFINITY_SECONDS="MAX_AFFINITY_SECONDS",
        MOST_RANGES="MAX_RANGES",
        MOST_CLUSTERS="MAX_CLUSTERS",
    ),
    **_renamed("cilia.balancing.fields", MOST_WEIGHT="MAX_WEIGHT"),
    **_renamed("cilia.balancing.pools", MOST_BLOCKS="MAX_BLOCKS"),
    **_renamed("cilia.balancing.ports", MOST_PORTS="MAX_PORTS"),
    **_renamed("cilia.balancing.services", MOST_ADDRESSES="MAX_ADDRESSES"),
    **_renamed("cilia.bus.connection", LONGEST_PAUSE_SECONDS="MAX_PAUSE_SECONDS"),
    **_renamed("cilia.commands.endpoint.changes", PATIENCE_SECONDS="JOIN_CONNECT_SECONDS"),
    **_renamed("cilia.commands.kubernetes.objects", MOST_CHOSEN="MAX_CONTROL_NODES"),
    **_renamed("cilia.commands.observe.printer", LEAST_REST="MIN_LAST_WIDTH"),
    **_renamed("cilia.client.verdicts.frontends", MOST_JUDGED="MAX_EVALUATED"),
    **_renamed("cilia.commands.service.trace", MOST_JUDGED="MAX_EVALUATED"),
    **_renamed("cilia.commands.service.formatting", MOST_NAMED="MAX_NAMED"),
    **_renamed("cilia.commands.status.command", MOST_ROWS="MAX_ROWS"),
    **_renamed("cilia.concurrency.backoff", LEAST_PART="MIN_FRACTION"),
    **_renamed("cilia.contracts.ipam", MOST_NODE_ADDRESSES="MAX_NODE_ADDRESSES"),
    **_renamed("cilia.contracts.labels", MOST_LABELS="MAX_LABELS", MOST_LABEL="MAX_LABEL_LENGTH"),
    **_renamed("cilia.contracts.names", LONGEST_NODE="MAX_NODE_NAME_LENGTH", MOST_TEXT="MAX_TEXT_LENGTH"),
    **_renamed("cilia.contracts.node_health", MOST_AILING="MAX_UNHEALTHY_PEERS"),
    **_renamed("cilia.contracts.principals", LONGEST_NAME="MAX_NAME_LENGTH"),
    **_renamed("cilia.contracts.services", MOST_BACKENDS="MAX_BACKENDS"),
    **_renamed("cilia.flows.selection", MOST_VALUES="MAX_VALUES"),
    **_renamed("cilia.flows.traffic", MOST_PAIRS="MAX_PAIRS", LONGEST_NAME="MAX_NAME_LENGTH"),
    **_renamed("cilia.datapath.drops.child", LOOK_SECONDS="POLL_SECONDS"),
    **_renamed("cilia.hubble.api", LOOK_SECONDS="POLL_SECONDS"),
    **_renamed(
        "cilia.hubble.connections",
        MOST_CONNECTIONS="MAX_CONNECTIONS",
        MOST_OF_HOLDER="MAX_PER_CLIENT",
        LARGEST_REQUEST_BYTES="MAX_REQUEST_BYTES",
    ),
    **_renamed("cilia.hubble.expressions", LONGEST="MAX_LENGTH", MOST_MACROS="MAX_MACROS"),
    **_renamed("cilia.hubble.requests", MOST_FILTERS="MAX_FILTERS", LEAST_RATE="MIN_RATE"),
    **_renamed("cilia.hubble.transport", MOST_CALLS="MAX_CALLS"),
    **_renamed("cilia.kvstore", Witnesses="RestoreDetector"),
    **_renamed("cilia.kvstore.channel", LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS"),
    **_renamed("cilia.kvstore.election", LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS"),
    **_renamed("cilia.kvstore.replica", LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS"),
    **_renamed(
        "cilia.kvstore.restore_detector",
        LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS",
        MOST="MAX_EVENTS",
        Witnesses="RestoreDetector",
    ),
    **_renamed("cilia.kvstore.watch", LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS"),
    **_renamed("cilia.mesh.claims", MOST_NETWORKS="MAX_NETWORKS", SHORTEST_PREFIX="MIN_PREFIX_LENGTH"),
    **_renamed("cilia.net.listener", MOST_HANDSHAKES="MAX_HANDSHAKES"),
    **_renamed("cilia.replica.history", MOST_REVISIONS="MAX_REVISIONS"),
    **_renamed("cilia.replica.leadership", office="leader_fence", LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS"),
    **_renamed("cilia.replica.mirror", LONGEST_PAUSE_SECONDS="MAX_DELAY_SECONDS"),
    **_renamed("cilia.policy.explain.explanation", MOST_NEAR="MAX_NEAR_RULES"),
    **_renamed("cilia.policy.explain.subjects", MOST_ISOLATING="MAX_ISOLATING", MOST_COMPARED="MAX_COMPARED"),
    **_renamed("cilia.policy.language.documents", MOST_ERRORS="MAX_ERRORS"),
    **_renamed("cilia.policy.language.objects", MOST_CHARACTERS="MAX_CHARACTERS"),
    **_renamed("cilia.policy.language.parse", MOST_RULES="MAX_RULES"),
    **_renamed(
        "cilia.policy.language.texts",
        MOST_DOCUMENTS="MAX_DOCUMENTS",
        MOST_UNFOLDED="MAX_EXPANDED_LENGTH",
        MOST_PATH="MAX_PATH_LENGTH",
        MOST_DEPTH="MAX_DEPTH",
    ),
    **_renamed("cilia.reach.echo", LONGEST_DATAGRAM="MAX_DATAGRAM_BYTES", MOST_AT_ONCE="MAX_CONCURRENT"),
    **_renamed("cilia.relay.agents", AT_ONCE="MAX_CONCURRENT_REQUESTS"),
    **_renamed("cilia.relay.events", MOST_RECALLED="MAX_PAST_EVENTS"),
    **_renamed("cilia.relay.past", MOST_LAST="MAX_LAST", LARGEST_PAGE="MAX_PAGE_FLOWS"),
    **_renamed("cilia.rpc.reports", MOST_LOG="MAX_LOG_LENGTH", MOST_METRICS="MAX_METRICS"),
    **_renamed("cilia.table.resync", LONGEST_PAUSE_SECONDS="MAX_PAUSE_SECONDS"),
    **_renamed("cilia.table.shards", MOST_ASKED="MAX_REQUESTED"),
    **_renamed("cilia.client.status.responses", Survey="StatusResponses"),
    **_renamed("cilia.concurrency.time_slice", Pace="TimeSlice"),
    **_renamed("cilia.concurrency.lease_timing", Tempo="LeaseTiming"),
    **_renamed("cilia.replica.config", OwnerConfig="ReplicaConfig"),
    **_renamed("cilia.replica.service", Owner="Replica"),
    **_renamed("cilia.replica.live_rows", Survivors="LiveRows"),
    **_renamed("cilia.replica.health_checks", Vitals="HealthChecks"),
    **_renamed("cilia.policy.explain.evaluation", Judge="Evaluator", Judgement="Evaluation"),
    **_renamed("cilia.policy.explain.flow_ends", Party="FlowEnd"),
    **_renamed("cilia.policy.observed.evaluator", FlowJudge="FlowEvaluator"),
    **_renamed("cilia.rpc.calls", Turns="LifoSemaphore"),
    **_renamed("cilia.rpc.fanout", Census="NodeResponses"),
    **_renamed("cilia.rpc.stalls", Pauses="StallDetector"),
}
"""Current module path -> old name -> its current place, as ``module:name``."""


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


class _OldNamesLoader(SourceFileLoader):
    """Loads a module normally, and then adds its old names."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        keep_old_names(self.name)


class _OldNamesFinder:
    """Import finder that selects :class:`_OldNamesLoader` for the modules in :data:`ALIASES`."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name in ALIASES else None
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _OldNamesLoader(name, spec.loader.path)
        return spec


def keep_old_modules() -> None:
    """Install the hooks before Python's search, which would load a moved package's files twice."""
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _OldNamesFinder())
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _MovedModules())
