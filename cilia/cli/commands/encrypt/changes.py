"""``cilia encrypt enable``, ``disable``, ``rotate`` and ``skip``: change WireGuard encryption."""

import argparse
from collections.abc import Sequence
from typing import Final

from cilia.cli.commands.arguments import Parsers, add_output, add_seconds, command
from cilia.cli.commands.encrypt.leader import fetch_status, wait_for_plan
from cilia.cli.commands.output import say, warn
from cilia.cli.commands.session import try_lookup, with_session
from cilia.client.encryption import describe_plan
from cilia.client.session import Session
from cilia.contracts.encryption import IPAM_ENCRYPTION_CHANGE, ChangeEncryption, Phase, Plan
from cilia.contracts.tables import POLICIES, PolicyObject, policy_name
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.errors import Failure, Refused, Unavailable
from cilia.runtime.text.lists import join_few

_DISABLE_WARNING: Final = "without encryption, their rules with authentication allow no traffic between nodes"
_MAX_NAMES: Final = 20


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
    from cilia.cli.commands.encrypt.changes import check_policies  # imports the policy language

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


# Finds the policies that require authentication, before ``cilia encrypt disable`` proceeds.
#
# Without encryption, rules that require authentication allow no traffic between nodes.


class AuthenticationRequired(Failure):
    """Disabling encryption would block traffic that policies allow."""

    def __init__(self, names: Sequence[str]) -> None:
        more = f" and {len(names) - _MAX_NAMES:,} more" if len(names) > _MAX_NAMES else ""
        super().__init__(
            f"encryption stays on, because policies require authentication: {', '.join(names[:_MAX_NAMES])}{more}; "
            f"{_DISABLE_WARNING}. Change these policies, or use --force"
        )


async def check_policies(session: Session, *, force: bool) -> None:
    """Check that no policy requires authentication. With ``force``, only print a warning.

    Raises:
        AuthenticationRequired, Unavailable: A policy requires it, or the policies cannot be read.
    """
    reading = session.read(POLICIES)
    try:
        rows = (await try_lookup("the policies", reading) or {}) if force else await reading
    except Unavailable as error:
        reason = f"failed to check whether policies require authentication ({error.reason}); --force skips the check"
        raise Unavailable(error.who, reason) from error
    if names := sorted(policy_name(key) for key, row in rows.items() if _requires_authentication(row)):
        if not force:
            raise AuthenticationRequired(names)
        warn(f"policies require authentication: {join_few(names)}; {_DISABLE_WARNING}")


def _requires_authentication(row: PolicyObject) -> bool:
    if '"authentication"' not in row.document:  # avoids parsing thousands of policies
        return False
    policy = load_policy(row).policy
    rules = (rule for spec in policy.specs for rule in spec.enforced.rules)
    return not policy.shadow and any(rule.requires_authentication for rule in rules)
