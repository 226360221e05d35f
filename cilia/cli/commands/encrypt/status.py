"""``cilia encrypt status``: shows the state of encryption, and each node's WireGuard devices."""

import argparse
import time
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import asdict

from cilia.cli.commands.arguments import Parsers, add_output, command
from cilia.cli.commands.encrypt.leader import fetch_status
from cilia.cli.commands.output import Output, inform, say, warn
from cilia.cli.commands.session import with_session
from cilia.client.encryption import REPLY_SECONDS, describe_plan, format_step
from cilia.client.formatting import format_age, format_volume
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_STATUS
from cilia.contracts.encryption import EncryptionStatus, NodeEncryption, Phase
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure, Unknown
from cilia.runtime.text.lists import join_few

MAX_ROWS: Final = 30
"""Nodes that the default table shows. The other agents are not asked."""
_COLUMNS: Final = ("node", "step", "wireguard", "peers", "sent", "received", "public key", "device", "port")


class NodeEncryptionView(NodeEncryption, frozen=True, kw_only=True):
    """A node's encryption state, as its agent reports it."""

    node: NodeName
    error: str = ""
    """Why the agent did not respond. If set, the node's state is unknown."""


class EncryptionReport(EncryptionStatus, frozen=True, kw_only=True):
    """Result of ``cilia encrypt status``."""

    summary: str
    settled: bool
    agents: tuple[NodeEncryptionView, ...]


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    summary = "show the state of encryption, and each node's public key and counters"
    examples = "  cilia encrypt status\n  cilia encrypt status node1 -o yaml\n"
    parser = command(subcommands, "status", with_session(show), summary, examples)
    parser.add_argument("names", nargs="*", default=[], metavar="NODE", help="show only these nodes")
    add_output(parser, EncryptionReport)


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print the report, with the stragglers before the other nodes."""
    status, known, output = await fetch_status(session), await session.agents(), arguments.output
    for name in arguments.names:
        if name not in known:
            raise Unknown("node", name, known)
    late = {each.name for each in status.stragglers}
    names = sorted(set(arguments.names or known), key=lambda name: (name not in late, name))
    agents = await _query_agents(session, names[:MAX_ROWS] if output.form == "table" else names)
    summary = describe_plan(status.plan)
    report = EncryptionReport(**asdict(status), summary=summary, settled=status.plan.is_settled, agents=agents)
    if output.is_data:
        output.data(report)
        return
    _print_plan(output, report)
    if not report.settled or status.plan.step.phase is not Phase.OFF or any(each.devices for each in agents):
        say()
        output.table(_COLUMNS, [row for each in agents for row in _rows(each)], empty="no nodes", extra=_COLUMNS[-3:])
        if len(agents) < len(names):
            inform(f"showing {len(agents)} of {len(names):,} nodes; name a node, or use -o wide to show all")
    for agent in agents:
        if (problem := agent.error or agent.waiting) and agent.node not in late:
            warn(f"{agent.node}: {problem}")
    for text in status.warnings:
        warn(text)


async def _query_agents(session: Session, names: Sequence[NodeName]) -> tuple[NodeEncryptionView, ...]:
    views = list[NodeEncryptionView]()
    for node, response in (await session.call_nodes(names, AGENT_STATUS, Empty(), REPLY_SECONDS)).items():
        if isinstance(response, Failure):
            views.append(NodeEncryptionView(node=node, error=str(response)))
        else:
            views.append(NodeEncryptionView(**asdict(response.encryption or NodeEncryption()), node=node))
    return tuple(views)


def _print_plan(output: Output, report: EncryptionReport) -> None:
    plan, now = report.plan, time.time()
    say(f"Encryption: {report.summary}")
    if not report.settled:
        age = f" for {format_age(now - plan.changed_ns / 1e9)}" if plan.changed_ns else ""
        say(f"Step:       {format_step(plan.step)}{age}; the target is {format_step(plan.target)}")
    if plan.step.phase is not Phase.OFF:
        say(f"Key age:    {format_age(now - plan.keys_ns / 1e9) if plan.keys_ns else 'unknown'}")
        say(f"UDP ports:  {plan.port}, {plan.port + 1}")
    if plan.step.phase.includes(Phase.NODES_READY) and plan.exempt_ports:
        say(f"Exempt:     TCP {', '.join(map(str, plan.exempt_ports))} between nodes")
    if plan.skipped:
        say(f"Skipped:    {join_few(plan.skipped)}")
    if shown := report.stragglers[: None if output.form == "wide" else MAX_ROWS]:
        say()
        output.table(("waiting for", "reason"), [(each.name, each.reason) for each in shown], empty="")
        if report.waiting > len(shown):
            say(f"and {report.waiting - len(shown):,} more")


def _rows(agent: NodeEncryptionView) -> Iterator[tuple[object, ...]]:
    """Yield a row for each device. A node has two devices during a rotation."""
    start = (agent.node, "unknown" if agent.error else format_step(agent.step), agent.implementation or "-")
    if not agent.devices:
        yield *start, *["-"] * (len(_COLUMNS) - len(start))
    for each in agent.devices:
        counters = (format_volume(each.sent_bytes), format_volume(each.received_bytes))
        yield *start, each.peers, *counters, each.public_key, each.name, each.port
