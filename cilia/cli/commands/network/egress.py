"""``cilia egress``: shows the gateways of egress gateway policies, as the nodes use them."""

import argparse

from cilia.cli.commands.arguments import Parsers, add_group, add_names, add_output, command
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.egress import FEATURE_OFF, EgressGatewayView, read_egress_policies, view_gateways
from cilia.client.session import READ_SECONDS, Session
from cilia.contracts.egress import AGENT_EGRESS, AskEgress, EgressStatus
from cilia.runtime.errors import Unknown
from cilia.runtime.text.lists import join_few


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = command(
        add_group(commands, "egress"),
        "list",
        with_session(list_gateways),
        "list each policy's gateways, with their addresses and health",
        "  cilia egress list\n  cilia egress list partner -o json\n",
    )
    add_names(parser, "name of a CiliumEgressGatewayPolicy")
    add_output(parser, list[EgressGatewayView])


async def list_gateways(arguments: argparse.Namespace, session: Session) -> int:
    """Print the gateways. The exit code is 3 if an agent does not respond."""
    found = await read_egress_policies(session)
    policies = found or {}
    if found is None:
        inform(FEATURE_OFF)
    if missing := {*arguments.names} - policies.keys():
        raise Unknown("egress gateway policy", min(missing), policies)
    nodes = list(await session.agents()) if policies else []
    responses = await session.call_nodes(nodes, AGENT_EGRESS, AskEgress(), READ_SECONDS)
    reports = {node: each for node, each in responses.items() if isinstance(each, EgressStatus)}
    views = [view for name in arguments.names or sorted(policies) for view in view_gateways(policies[name], reports)]
    columns = ("policy", "gateway", "addresses", "announce", "state", "used by")
    arguments.output.listing(views, columns, map(_row, views), empty="no egress gateways")
    for view in () if arguments.output.is_data else views:
        probes = [f"probes from {join_few(view.unreachable_from)} get no response"] if view.unreachable_from else []
        for text in (*view.problems, *probes):
            inform(": ".join(filter(None, (view.policy, view.node, text))))
    if silent := sorted(responses.keys() - reports.keys()):
        inform(f"the agent of {join_few(silent)} is down, or lacks the setting egress_gateway: {responses[silent[0]]}")
    return 3 if silent else 0


def _row(view: EgressGatewayView) -> tuple[str, ...]:
    cells = view.policy, view.node, ",".join(view.addresses), view.announce, view.state, join_few(view.used_by)
    return tuple(each or "-" for each in cells)
