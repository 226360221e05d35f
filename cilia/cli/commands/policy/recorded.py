"""Loads recorded flows and the current policies from a running cluster or from files."""

import argparse
import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import TypeVar

from msgspec import structs

from cilia.cli.commands.arguments import add_repeatable, add_since
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.observe.record import add_addresses, fetch_flows, find_pods_of
from cilia.cli.commands.output import hint_if_slow, inform, warn
from cilia.cli.commands.policy.egress_changes import DiffManifests, fetch_egress, split_policies
from cilia.cli.commands.policy.files import read_file, read_manifests
from cilia.cli.commands.session import open_session
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.client.verdicts.live_state import find_audited, is_unencrypted, read_options
from cilia.contracts.flows import ListFlows, RecordedFlow
from cilia.contracts.identities import Reserved
from cilia.contracts.messages import Empty
from cilia.contracts.names import display_key
from cilia.contracts.service_parts import POLICY_SERVICES, ListServiceParts, ServicePart
from cilia.contracts.settings import PROCESS_SETTINGS_GET
from cilia.contracts.tables import POLICIES, PREFIXES, PolicyObject
from cilia.model.policy.engine.node_criteria import criteria_of
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.model.policy.language.parse import ParsedPolicy, enforcement_among
from cilia.model.policy.observed.comparison import PolicyDiff, change_policies, compare
from cilia.model.policy.observed.egress import EgressState
from cilia.model.policy.observed.evaluator import FlowEvaluator, PodNodes, Workloads
from cilia.model.policy.observed.flows import ObservedFlow, merge_flows
from cilia.model.policy.observed.node_ends import ClusterNodes, NodeEnds, is_node
from cilia.model.policy.observed.record import read_flows
from cilia.model.policy.stored.recovery import load_policy

R = TypeVar("R")


@dataclass(frozen=True, slots=True)
class RecordedInput:
    """Recorded flows, and the policies against which they are evaluated.

    Attributes:
        policies: Policies by key. If None, the recorded verdicts are used instead.
        options: Options of the engine, with the enforcement mode of the cluster.
        services: Returns all Services. It is called only if a policy refers to Services.
        audit: The cluster is in audit mode.
        unencrypted_nodes: Returns the pods' nodes if the cluster does not encrypt. It is called
            only if a rule requires authentication.
        audited_pods: Returns the pods that are in audit mode.
        nodes: Returns the nodes. It is called only if :meth:`needs_nodes`.
        egress: Returns the egress gateway policies. It is called only if a change has one.
    """

    flows: list[RecordedFlow]
    policies: Mapping[str, Policy] | None
    options: Options = field(default_factory=Options)
    services: Callable[[], Mapping[str, ServicePart]] = dict
    audit: bool = False
    unencrypted_nodes: Callable[[], PodNodes | None] = lambda: None
    audited_pods: Callable[[], Workloads] = frozenset
    nodes: Callable[[], ClusterNodes] = ClusterNodes
    egress: Callable[[], EgressState] = EgressState

    def evaluator(
        self, policies: Collection[Policy], *, audit: bool = False, pods: Workloads = frozenset()
    ) -> FlowEvaluator:
        """Return an evaluator of flows for the given policies."""
        services = self.services() if any(each.services for each in policies) else {}
        nodes = self.unencrypted_nodes() if require_authentication(policies) else None
        return FlowEvaluator(policies, self.options, services, audit=audit, audited_pods=pods, unencrypted_nodes=nodes)

    def needs_nodes(self, policies: Collection[Policy]) -> bool:
        """Return True if policies may select the node of a flow by its address or labels."""
        may_deny = any(rule.deny for policy in policies for spec in policy.specs for rule in spec.rules)
        # A node reaches its own pods whatever its labels are, unless a rule denies it.
        flows = (each for each in self.flows if may_deny or each.node or Reserved.HOST.label not in each.source.labels)
        has_nodes = any(is_node(each.source) or is_node(each.destination) for each in flows)
        return has_nodes and any(any(criteria_of(each)) for each in policies)

    def compare(self, puts: Collection[ParsedPolicy], removes: Collection[str]) -> PolicyDiff:
        """Return the effect on the flows of writing some policies and removing others.

        If the cluster stays in audit mode, the verdicts are those that the audit reports.
        """
        changed = self
        if ENFORCEMENT_KEY in (*(each.key for each in puts), *removes):
            enforcement = enforcement_among(puts)
            changed = replace(self, options=enforcement.unaudited(self.options), audit=enforcement.audit)
        return self.compare_with(change_policies(self.enforced, (each.policy for each in puts), removes), changed)

    def compare_with(self, policies: Collection[Policy], changed: "RecordedInput") -> PolicyDiff:
        """Return the effect of enforcing other policies, in the enforcement mode of ``changed``."""
        observed, enforced = self.observed, self.enforced.values()
        both = [*enforced, *policies]
        if any(each.host_specs and each not in enforced for each in policies) and not any(
            each.node for each in self.flows
        ):
            inform(
                "no flows of nodes are recorded; a node records only while it has a host policy, such as one in audit mode"
            )
        nodes = NodeEnds(self.nodes(), both) if self.needs_nodes(both) else None

        def evaluate(*, was_audited: bool, is_audited: bool, pods: Workloads = frozenset()) -> PolicyDiff:
            before = None if self.policies is None else self.evaluator(enforced, audit=was_audited, pods=pods)
            return compare(observed, before, changed.evaluator(policies, audit=is_audited, pods=pods), nodes)

        found = evaluate(was_audited=self.audit, is_audited=changed.audit)
        if self.audit and changed.audit:
            return structs.replace(evaluate(was_audited=False, is_audited=False), reset=found.reset, is_audited=True)
        if (found.reset or found.still_allowed.flows < len(observed)) and (pods := self.audited_pods()):
            return evaluate(was_audited=self.audit, is_audited=changed.audit, pods=pods)
        return found

    @property
    def enforced(self) -> dict[str, Policy]:
        """The enforced policies: those that are not in shadow mode."""
        return {key: policy for key, policy in (self.policies or {}).items() if not policy.shadow}

    @property
    def shadows(self) -> dict[str, Policy]:
        """The shadow policies, converted as if they were enforced."""
        found = (self.policies or {}).items()
        return {key: replace(policy, shadow=False) for key, policy in found if policy.shadow}

    @property
    def observed(self) -> list[ObservedFlow]:
        """The flows, merged by source, destination and port."""
        return merge_flows(self.flows)


def add_flow_options(parser: argparse.ArgumentParser, *, policies: bool = True) -> None:
    """Add the options that select the recorded flows and the current policies."""
    parser.add_argument(
        "--flows",
        metavar="FILE",
        help="read flows from this file (output of 'cilia flows --dns --requests -o json') instead of a cluster",
    )
    if policies:
        add_repeatable(
            parser,
            "--policies",
            metavar="FILE",
            help="with --flows: the current policies, as a file or directory; repeatable",
        )
    add_since(parser)


def with_recorded(
    run: Callable[[argparse.Namespace, RecordedInput], int | None],
) -> Callable[[argparse.Namespace], int | None]:
    """Wrap a command so that it gets the recorded flows, from ``--flows`` or from the cluster."""

    def command(arguments: argparse.Namespace) -> int | None:
        recorded = _read_from_files(arguments) if arguments.flows else _read_from_cluster(arguments)
        with hint_if_slow(f"evaluating {count(len(recorded.flows), 'flow')}"):
            return run(arguments, recorded)

    return command


def _read_from_files(arguments: argparse.Namespace) -> RecordedInput:
    recorded = read_flows(read_file(arguments.flows), arguments.flows)
    flows = [flow for flow in recorded if flow.last_ns >= arguments.since]
    files = getattr(arguments, "policies", [])
    parsed, egress = split_policies(read_manifests(files, DiffManifests(allow_unenforced=True)))
    policies = {key: each.policy for key, each in parsed.items()}
    enforcement = enforcement_among(parsed.values())
    options = enforcement.unaudited(Options(cluster=cluster_named(arguments)))
    return RecordedInput(
        flows,
        policies if files else None,
        options,
        cache(_no_services),
        enforcement.audit,
        nodes=cache(_no_nodes),
        egress=partial(EgressState, egress),
    )


def _no_nodes() -> ClusterNodes:
    inform("the --flows file does not describe nodes, so they match only the CIDRs and labels that were recorded")
    return ClusterNodes()


def _no_services() -> dict[str, ServicePart]:
    inform("the --flows file does not describe Services, so toServices rules match nothing")
    return {}


def _read_from_cluster(arguments: argparse.Namespace) -> RecordedInput:
    async def connected(read: Callable[[Session], Awaitable[R]]) -> R:
        async with open_session(arguments) as session:
            return await read(session)

    recorded = asyncio.run(connected(partial(read_recorded, since_ns=arguments.since)))
    return replace(
        recorded,
        services=cache(lambda: asyncio.run(connected(fetch_services))),
        unencrypted_nodes=cache(lambda: asyncio.run(connected(partial(fetch_unencrypted_nodes, flows=recorded.flows)))),
        audited_pods=cache(lambda: asyncio.run(connected(partial(_fetch_audited, flows=recorded.flows)))),
        nodes=cache(lambda: asyncio.run(connected(fetch_nodes))),
        egress=lambda: asyncio.run(connected(partial(fetch_egress, flows=recorded.flows))),
    )


async def read_recorded(session: Session, *, since_ns: int = 0, quietly: bool = False) -> RecordedInput:
    """Read a cluster's flows, policies and settings, without the Services and the pods' nodes."""
    wanted = ListFlows(since_ns=since_ns, with_queries=True, with_requests=True)
    flows = await add_addresses(session, await fetch_flows(session, wanted, quietly=quietly))
    return await with_policies(session, flows, await session.read(POLICIES), quietly=quietly)


async def with_policies(
    session: Session, flows: list[RecordedFlow], rows: Mapping[str, PolicyObject], *, quietly: bool
) -> RecordedInput:
    """Combine flows with stored policies and the cluster's settings."""
    parsed = {key: load_policy(row) for key, row in rows.items()}
    for key, each in parsed.items():
        if each.problem and not quietly:
            warn(
                f"{display_key(key)} is unreadable, so this command treats it as the nodes do, "
                f"and denies traffic (fail closed): {each.problem}"
            )
    enforcement, policies = enforcement_among(parsed.values()), {key: each.policy for key, each in parsed.items()}
    return RecordedInput(flows, policies, enforcement.unaudited(await read_options(session)), audit=enforcement.audit)


async def with_live_state(session: Session, recorded: RecordedInput, policies: Collection[Policy]) -> RecordedInput:
    """Read in advance all that is needed to evaluate some policies inside an event loop."""
    services = await fetch_services(session) if any(each.services for each in policies) else {}
    pod_nodes = await fetch_unencrypted_nodes(session, recorded.flows) if require_authentication(policies) else None
    nodes = await fetch_nodes(session) if recorded.needs_nodes(policies) else ClusterNodes()
    pods = await _fetch_audited(session, recorded.flows)
    return replace(
        recorded,
        services=lambda: services,
        unencrypted_nodes=lambda: pod_nodes,
        audited_pods=lambda: pods,
        nodes=lambda: nodes,
    )


async def _fetch_audited(session: Session, flows: list[RecordedFlow]) -> Workloads:
    return await find_audited(session, await find_pods_of(session, flows))


async def fetch_nodes(session: Session) -> ClusterNodes:
    """Return the nodes, with all that decides which rules match their addresses."""
    asking = session.call(PROCESS_SETTINGS_GET.of("identity"), Empty())
    identity = await session.try_lookup("the setting policy_cidr_match_mode", asking)
    settings = {each.name: each.value for each in identity.settings} if identity else {}
    servers = frozenset(prefix for prefix, row in (await session.read(PREFIXES)).items() if row.is_api_server)
    return ClusterNodes(await session.nodes(), servers, "nodes" in settings.get("policy_cidr_match_mode", ""))


async def fetch_services(session: Session) -> dict[str, ServicePart]:
    """Return the parts of all Services that ``toServices`` needs."""
    parts: dict[str, ServicePart] = {}
    while (page := await session.call(POLICY_SERVICES, ListServiceParts(max(parts, default="")))).parts:
        parts |= page.parts
    return parts


async def fetch_unencrypted_nodes(session: Session, flows: list[RecordedFlow]) -> PodNodes | None:
    """Return the nodes of the flows' pods, or None if the cluster encrypts."""
    if not await is_unencrypted(session):
        return None
    session.reporter.inform("encryption is off, so rules that require authentication deny the flows between nodes")
    nodes: dict[tuple[str, ...], set[str]] = {}
    for labels, row in await find_pods_of(session, flows):
        nodes.setdefault(labels, set()).add(row.node)
    return nodes


def require_authentication(policies: Collection[Policy]) -> bool:
    """Return True if a rule of some policies requires authentication."""
    return any(rule.requires_authentication for policy in policies for spec in policy.specs for rule in spec.rules)
