"""Loads recorded flows and the current policies from a running cluster or from files."""

import argparse
import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import cache

from cilia.client.formatting import count
from cilia.commands.arguments import add_repeatable, add_since
from cilia.commands.kubernetes.choice import cluster_named
from cilia.commands.observe.record import add_addresses, fetch_flows
from cilia.commands.output import hint_if_slow, inform, warn
from cilia.commands.policy.files import read_file, read_manifests
from cilia.commands.session import open_session
from cilia.contracts.flows import ListFlows, RecordedFlow
from cilia.contracts.names import display_key
from cilia.contracts.service_parts import POLICY_SERVICES, ListServiceParts, ServicePart
from cilia.contracts.tables import POLICIES
from cilia.policy.engine.options import Options
from cilia.policy.engine.rules import Policy
from cilia.policy.language.manifests import PolicyManifests
from cilia.policy.language.parse import enforcement_among
from cilia.policy.observed.evaluator import FlowEvaluator
from cilia.policy.observed.flows import ObservedFlow, merge_flows
from cilia.policy.observed.record import read_flows
from cilia.policy.stored.recovery import load_policy


@dataclass(frozen=True, slots=True)
class RecordedInput:
    """Recorded flows, and the policies against which they are evaluated.

    Attributes:
        policies: Policies by key. If None, the recorded verdicts are used instead.
        options: Options of the engine, with the enforcement mode of the cluster.
        services: Returns all Services. It is called only if a policy refers to Services.
    """

    flows: list[RecordedFlow]
    policies: Mapping[str, Policy] | None
    options: Options = field(default_factory=Options)
    services: Callable[[], Mapping[str, ServicePart]] = dict

    def evaluator(self, policies: Collection[Policy]) -> FlowEvaluator:
        """Return an evaluator of flows for the given policies."""
        return FlowEvaluator(policies, self.options, self.services() if any(each.services for each in policies) else {})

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
        recorded = _read_from_files(arguments) if arguments.flows else asyncio.run(_read_from_cluster(arguments))
        with hint_if_slow(f"evaluating {count(len(recorded.flows), 'flow')}"):
            return run(arguments, recorded)

    return command


def _read_from_files(arguments: argparse.Namespace) -> RecordedInput:
    recorded = read_flows(read_file(arguments.flows), arguments.flows)
    flows = [flow for flow in recorded if flow.last_ns >= arguments.since]
    files = getattr(arguments, "policies", [])
    parsed = read_manifests(files, PolicyManifests(allow_unenforced=True))
    policies = {key: each.policy for key, each in parsed.items()}
    options = enforcement_among(parsed.values()).unaudited(Options(cluster=cluster_named(arguments)))
    return RecordedInput(flows, policies if files else None, options, cache(_no_services))


def _no_services() -> dict[str, ServicePart]:
    inform("the --flows file does not describe Services, so toServices rules match nothing")
    return {}


async def _read_from_cluster(arguments: argparse.Namespace) -> RecordedInput:
    async with open_session(arguments) as session:
        rows = await session.read(POLICIES)
        wanted = ListFlows(since_ns=arguments.since, with_queries=True, with_requests=True)
        flows = await add_addresses(session, await fetch_flows(session, wanted))
        parsed = {key: load_policy(row) for key, row in rows.items()}
        for key, each in parsed.items():
            if each.problem:
                warn(
                    f"{display_key(key)} is unreadable, so this command treats it as the nodes do, "
                    f"and denies traffic (fail closed): {each.problem}"
                )
        options = enforcement_among(parsed.values()).unaudited(Options(cluster=session.cluster))
        services = cache(lambda: asyncio.run(_fetch_services(arguments)))
        return RecordedInput(flows, {key: each.policy for key, each in parsed.items()}, options, services)


async def _fetch_services(arguments: argparse.Namespace) -> dict[str, ServicePart]:
    parts: dict[str, ServicePart] = {}
    async with open_session(arguments) as session:
        while True:
            page = await session.call(POLICY_SERVICES, ListServiceParts(max(parts, default="")))
            if not page.parts:
                return parts
            parts |= page.parts
