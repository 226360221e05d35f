"""``cilia connectivity test``: tests connectivity and policy between nodes with temporary pods."""

import argparse
import asyncio
import json
import re
import signal
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from typing import Final, TypedDict

from cilia.cli.commands.arguments import Parsers, add_group, add_output, add_repeatable, command, parse_count
from cilia.cli.commands.connectivity.check import (
    NODE_LABEL,
    Result,
    destination_name,
    open_check,
    remove_leftovers,
    source_name,
)
from cilia.cli.commands.connectivity.encryption import watch_encryption
from cilia.cli.commands.connectivity.paths import WEB_PORT, Peer, ProbePath, Role
from cilia.cli.commands.connectivity.steps import STEPS, Step
from cilia.cli.commands.output import hint_if_slow, inform, say
from cilia.cli.commands.session import with_session
from cilia.client.explanations import describe_explanation
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.ids import NodeName
from cilia.contracts.probes import DNS_PORT, HTTP_PORT, ProbeProtocol
from cilia.contracts.tables import Node
from cilia.kernel.reach.applications import name_for
from cilia.runtime.errors import Failure
from cilia.runtime.text.lists import join_few

MAX_FAILURES_SHOWN: Final = 10
"""Maximum number of failures printed per step. One broken link fails dozens of paths."""


Tried = TypedDict(
    "Tried",
    {
        "step": str,
        "from": str,
        "from_node": str,
        "to": str,
        "to_node": str,
        "address": str,
        "service": str,
        "passes": bool,
        "problem": str,
        "via": str,
        "request": str,
    },
)
"""A tested path in the machine-readable output."""
ALLOWED_DOMAIN, DENIED_DOMAIN = "allowed.test", "denied.test"
ALLOWED, DENIED_AT_CLIENT, DENIED_AT_SERVER = "/allowed", "/denied-at-client", "/denied-at-server"
_ANY_POD: Final[list[object]] = [{}]


class NoNodes(Failure):
    """A selected node is not alive, or the cluster has no live node."""

    def __init__(self, wanted: Sequence[str], alive: Sequence[str]) -> None:
        what = f"node {', '.join(wanted)} is unknown or stale" if wanted else "no live node found"
        super().__init__(f"{what}; live nodes: {', '.join(alive) or 'none'}")


def parse_world_address(text: str) -> Peer:
    """Read ``ADDRESS``, ``IPV4:PORT`` or ``[IPV6]:PORT``."""
    with_port = re.fullmatch(r"(?:\[(.*)\]|([^:]*)):([0-9]{1,5})", text)
    address, port = (with_port[1] or with_port[2] or "", int(with_port[3])) if with_port else (text, 0)
    with suppress(ValueError):
        if not with_port or 0 < port <= 65_535:
            return Peer(Role.WORLD, (str(ip_address(address)),), tcp_port=port)
    raise argparse.ArgumentTypeError(f"{text!r} is not an IP address, IPV4:PORT or [IPV6]:PORT")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    subcommands = add_group(commands, "connectivity")
    parser = command(
        subcommands,
        "test",
        with_session(test),
        "test all paths between nodes with temporary pods: without policy, and under port, DNS and HTTP rules",
        "  cilia connectivity test\n  cilia connectivity test --node node1 --node node2 --world 192.0.2.7:443\n",
    )
    add_repeatable(parser, "--node", dest="nodes", metavar="NAME", help="test this node; repeatable")
    parser.add_argument(
        "--most", type=parse_count, default=3, metavar="N", help="test at most N nodes (default %(default)s)"
    )
    add_repeatable(
        parser,
        "--world",
        type=parse_world_address,
        metavar="ADDRESS[:PORT]",
        help="external server to test: ADDRESS is pinged; ADDRESS:PORT must speak HTTP, TLS or SSH; repeatable",
    )
    parser.add_argument(
        "--keep", action="store_true", help="keep the test's pods (for two minutes), policies and Services"
    )
    add_output(parser, list[Tried])


async def test(arguments: argparse.Namespace, session: Session) -> int:
    """Run the test. Its pods and policies are also removed if a signal stops it."""
    this = asyncio.current_task()
    assert this is not None
    terminated = asyncio.Event()

    def terminate() -> None:
        terminated.set()
        this.cancel()

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminate)
    try:
        with hint_if_slow("testing; this takes a few seconds"):
            return await _run_test(arguments, session)
    except asyncio.CancelledError:
        if terminated.is_set():
            return 128 + signal.SIGTERM
        raise


async def _run_test(arguments: argparse.Namespace, session: Session) -> int:
    began = time.monotonic()
    await remove_leftovers(session)
    nodes = await _choose_nodes(arguments, session)
    results: list[Result] = []
    async with (
        open_check(session, nodes, arguments.world, keep=arguments.keep) as check,
        watch_encryption(session, check.namespace, nodes) as encryption,
    ):
        inform(
            f"testing {len(check.ways)} network paths on {', '.join(node.name for node in nodes)}, "
            f"using temporary pods in namespace {check.namespace}"
        )
        rule_steps, skipped = plan_rule_steps(check.ways, {node.name for node in nodes if node.has_envoy})
        for text in skipped:
            inform(text)
        async for step, found in check.run((*STEPS, *rule_steps)):
            results += found
            lines = [*describe_step(step, found)]
            if encryption and not step.policy:  # all paths are open in this step
                evaluated = await encryption.evaluate(found)
                results += evaluated
                lines += describe_encryption(evaluated)
            if not arguments.output.is_data:
                say("\n".join(lines))
    failures = sum(bool(result.problem) for result in results)
    if arguments.output.is_data:
        arguments.output.data([as_row(result) for result in results])
    else:
        print(f"{failures or 'none'} of {len(results)} failed, in {time.monotonic() - began:.0f} s")
        if not arguments.world:
            inform("skipped the external paths and toFQDNs: specify a server with --world ADDRESS:PORT")
        if failures and not arguments.keep:
            inform("the commands above need the test's pods: run the test again with --keep")
    return 1 if failures else 0


async def _choose_nodes(arguments: argparse.Namespace, session: Session) -> list[Node]:
    stale = await session.stale_nodes()
    alive = [node for node in (await session.agents()).values() if node.name not in stale]
    if stale:
        inform(f"not tested, because these nodes are stale (no recent heartbeat): {', '.join(sorted(stale))}")
    wanted = [node for node in alive if node.name in arguments.nodes] if arguments.nodes else alive[: arguments.most]
    missing = set(arguments.nodes) - {node.name for node in wanted}
    if missing or not wanted:
        raise NoNodes(sorted(missing), [node.name for node in alive])
    return wanted


def describe_step(step: Step, results: Sequence[Result]) -> Iterator[str]:
    """Yield the output lines of a step: a summary, and its first failures."""
    failed = [result for result in results if result.problem]
    passing = sum(result.passes for result in results)
    state = f"{len(failed)} FAILED" if failed else "ok"
    yield f"{step.name}: {passing} to pass, {len(results) - passing} to be denied: {state}"
    for result in failed[:MAX_FAILURES_SHOWN]:
        yield from describe_failure(result)
    if len(failed) > MAX_FAILURES_SHOWN:
        yield f"  and {len(failed) - MAX_FAILURES_SHOWN} more; -o json shows all"


def describe_encryption(results: Sequence[Result]) -> Iterator[str]:
    """Yield the outcome of the encryption check, and its first failures."""
    failed = [result for result in results if result.problem]
    state = f"{len(failed)} FAILED" if failed else "ok" if results else "not tested"
    yield f"encryption: {count(len(results), 'path')} between pods of different nodes: {state}"
    for result in failed[:MAX_FAILURES_SHOWN]:
        yield f"  {result.way}"
        yield f"    {result.problem}"
    if len(failed) > MAX_FAILURES_SHOWN:
        yield f"  and {len(failed) - MAX_FAILURES_SHOWN} more; -o json shows all"


def describe_failure(result: Result) -> Iterator[str]:
    """Yield the output lines of a failure: the path, the problem, and the policy explanation."""
    yield f"  {result.way}"
    yield f"    {result.problem}"
    yield f"    {explain_command(result)}"
    if result.explained:
        yield from (f"      {line}" for line in describe_explanation(result.explained))


def explain_command(result: Result) -> str:
    """Return the ``cilia policy explain`` command for a result's path."""
    path = result.way
    return f"cilia policy explain --from {source_name(path)} --to {destination_name(path)} --port {path.service}"


def as_row(result: Result) -> Tried:
    """Convert a result for the machine-readable output."""
    path = result.way
    return {
        "step": result.step,
        "from": source_name(path),
        "from_node": path.source.node,
        "to": destination_name(path),
        "to_node": path.destination.node,
        "address": path.address,
        "service": path.service,
        "passes": result.passes,
        "problem": result.problem,
        "via": path.via,
        "request": path.request,
    }


def plan_rule_steps(paths: Sequence[ProbePath], with_envoy: Collection[NodeName]) -> tuple[list[Step], list[str]]:
    """Return the steps for the ends of some network paths, and a sentence for each part skipped."""
    of_clients = [each for each in paths if each.source.role is Role.CLIENT and not each.via]
    pairs = [each for each in of_clients if each.destination.pod and (each.protocol, each.port) == WEB_PORT]
    steps = [*_dns_steps(pairs, [each for each in of_clients if each.destination.role is Role.WORLD])]
    lacking = sorted({each.source.node for each in pairs}.difference(with_envoy))
    if proxied := [each for each in pairs if each.destination.node in with_envoy]:
        steps.append(_http_step(proxied, has_egress=not lacking))
    return steps, [f"skipped HTTP rules on {join_few(lacking)}: Envoy is not installed there"] if lacking else []


def _dns_steps(pairs: Sequence[ProbePath], external: Sequence[ProbePath]) -> Iterator[Step]:
    """Yield the lookups. ``toFQDNs`` matches only external addresses, so it needs such a server."""
    names = [{"matchPattern": f"*.{ALLOWED_DOMAIN}"}]
    egress = [{"toEndpoints": _ANY_POD, "toPorts": _ports(DNS_PORT, "ANY", dns=names)}, {"toFQDNs": names}]
    policy = _policy(Role.CLIENT, egress=egress) + _policy(Role.SERVER, ingress=[{"fromEndpoints": _ANY_POD}])
    lookups = tuple(
        replace(pair, protocol=protocol, port=DNS_PORT, dns_name=name_for(address, domain))
        for pair in pairs
        for address in sorted({each.address for each in external}) or [pair.address]
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP)
        for domain in (ALLOWED_DOMAIN, DENIED_DOMAIN)
    )
    if external:
        yield Step("toFQDNs before the lookup", policy, lambda _: False, tuple(external))
    yield Step("DNS rules", policy, lambda path: path.dns_name.endswith(ALLOWED_DOMAIN), lookups)
    if external:
        yield Step("toFQDNs after the lookup", policy, lambda _: True, tuple(external))


def _http_step(pairs: Sequence[ProbePath], *, has_egress: bool) -> Step:
    def allowing(*paths: str) -> dict[str, object]:
        return {"toPorts": _ports(HTTP_PORT, "TCP", http=[{"method": "GET", "path": each} for each in paths])}

    nodes = sorted({each.destination.node for each in pairs})
    servers = {"matchExpressions": [{"key": NODE_LABEL, "operator": "In", "values": nodes}]}
    ingress = {"fromEndpoints": _ANY_POD, **allowing(ALLOWED, DENIED_AT_CLIENT)}
    egress = {"toEndpoints": _ANY_POD, **(allowing(ALLOWED, DENIED_AT_SERVER) if has_egress else {})}
    policy = _policy(Role.SERVER, endpointSelector=servers, ingress=[ingress]) + _policy(Role.CLIENT, egress=[egress])
    tried = (ALLOWED, DENIED_AT_SERVER, *([DENIED_AT_CLIENT] if has_egress else []))
    requests = tuple(replace(pair, port=HTTP_PORT, http_path=each) for pair in pairs for each in tried)
    return Step("HTTP rules", policy, lambda path: path.http_path == ALLOWED, requests)


def _ports(port: int, protocol: str, **rules: object) -> list[object]:
    return [{"ports": [{"port": str(port), "protocol": protocol}], "rules": rules}]


def _policy(role: Role, **spec: object) -> str:
    """Return a YAML document that replaces the previous step's policy for a role."""
    head = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": role}}
    return f"---\n{json.dumps({**head, 'spec': {'endpointSelector': {'matchLabels': {'role': role}}, **spec}})}\n"
