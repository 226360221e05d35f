"""``cilia encrypt enable``, ``disable``, ``rotate`` and ``skip``: change WireGuard encryption."""

import argparse

from cilia.cli.commands.arguments import Parsers, add_output, add_seconds, command
from cilia.cli.commands.encrypt.leader import fetch_status, wait_for_plan
from cilia.cli.commands.output import say, warn
from cilia.cli.commands.session import with_session
from cilia.client.encryption import describe_plan
from cilia.client.session import Session
from cilia.contracts.encryption import IPAM_ENCRYPTION_CHANGE, ChangeEncryption, Phase, Plan
from cilia.runtime.errors import Refused
from cilia.runtime.text.lists import join_few


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommands."""
    examples = "  cilia encrypt enable\n  cilia encrypt enable --nodes --timeout 20m\n"
    enabling = command(subcommands, "enable", with_session(enable), "encrypt pod traffic between nodes", examples)
    enabling.add_argument(
        "--nodes",
        action="store_true",
        help="also encrypt node-to-node traffic; without this option, node-to-node encryption is turned off",
    )
    summary = "stop encrypting, and delete the keys"
    disabling = command(subcommands, "disable", with_session(disable), summary, "  cilia encrypt disable\n")
    disabling.add_argument(
        "--force", action="store_true", help="disable encryption even if policies require authentication"
    )
    summary = "replace the keys of all nodes"
    rotating = command(subcommands, "rotate", with_session(rotate), summary, "  cilia encrypt rotate\n")
    summary = "continue an encryption change without waiting for some nodes; they lose connectivity until they apply it"
    skipping = command(subcommands, "skip", with_session(skip_stragglers), summary, "  cilia encrypt skip node3\n")
    skipping.add_argument("names", nargs="+", metavar="NAME", help="node to skip, or a remote cluster as CLUSTER/")
    for parser in (enabling, disabling, rotating, skipping):
        parser.add_argument(
            "--wait",
            action=argparse.BooleanOptionalAction,
            default=True,
            help="wait until all nodes have applied the change (the default)",
        )
        add_seconds(
            parser,
            "--timeout",
            300.0,
            "maximum time to wait; a timeout does not cancel the change (default %(default)s)",
        )
        add_output(parser, Plan)


async def enable(arguments: argparse.Namespace, session: Session) -> None:
    """Encrypt pod traffic, and with ``--nodes`` also node-to-node traffic."""
    before = await _current_target(session)
    plan = await session.call(
        IPAM_ENCRYPTION_CHANGE, ChangeEncryption(Phase.NODES_STRICT if arguments.nodes else Phase.STRICT)
    )
    if before is Phase.NODES_STRICT and not arguments.nodes:
        warn("this turns node-to-node encryption off; 'cilia encrypt enable --nodes' turns it on again")
    await _print_result(arguments, session, plan)


async def disable(arguments: argparse.Namespace, session: Session) -> None:
    """Turn encryption off, unless policies depend on it."""
    from cilia.cli.commands.encrypt.authentication import check_policies  # imports the policy language

    if await _current_target(session) is not Phase.OFF:
        await check_policies(session, force=arguments.force)
    plan = await session.call(IPAM_ENCRYPTION_CHANGE, ChangeEncryption(Phase.OFF))
    await _print_result(arguments, session, plan)


async def rotate(arguments: argparse.Namespace, session: Session) -> None:
    """Replace all keys."""
    await _current_target(session)
    plan = await session.call(IPAM_ENCRYPTION_CHANGE, ChangeEncryption(rotate=True))
    await _print_result(arguments, session, plan, "keys rotated; ")


async def skip_stragglers(arguments: argparse.Namespace, session: Session) -> None:
    """Stop waiting for some nodes or remote clusters."""
    await _current_target(session)
    plan = await session.call(IPAM_ENCRYPTION_CHANGE, ChangeEncryption(skip=tuple(arguments.names)))
    warn(
        f"skipping {join_few(arguments.names)}: skipped nodes lose connectivity until they apply the encryption change"
    )
    await _print_result(arguments, session, plan)


async def _current_target(session: Session) -> Phase | None:
    """Check that ipam's leader supports encryption, and return its target; None if unknown."""
    try:
        return (await fetch_status(session)).plan.target.phase
    except Refused:  # the stored plan may be unreadable, and a new target repairs that
        return None


async def _print_result(arguments: argparse.Namespace, session: Session, plan: Plan, outcome: str = "") -> None:
    if arguments.wait and not plan.is_settled:
        status = await wait_for_plan(session, plan.target, arguments.timeout)
        plan = status.plan
        for text in status.warnings:
            warn(text)
    if arguments.output.is_data:
        arguments.output.data(plan)
    elif plan.is_settled:
        say(f"{outcome}encryption is {describe_plan(plan)}")
    else:
        say("change requested; 'cilia encrypt status' shows its progress")
