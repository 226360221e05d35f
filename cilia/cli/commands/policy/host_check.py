"""Stops a policy change that would cut the traffic of nodes, unless ``--force`` is given."""

import argparse
from collections.abc import Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from cilia.cli.commands.output import inform, warn
from cilia.client.hosts import FirewallOff, find_hosts
from cilia.client.session import Session
from cilia.contracts.history import POLICY_ROLLBACK, RollbackPolicies
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies, ChangeAction, DeletePolicies, PolicyChange
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.runtime.errors import Failure, Refused, Unavailable

Change = ApplyPolicies | DeletePolicies | RollbackPolicies
C = TypeVar("C", ApplyPolicies, DeletePolicies, RollbackPolicies)
MAX_LISTED: Final = 20
_KINDS: Final = ("CiliumClusterwideNetworkPolicy", "CiliumCIDRGroup", ENFORCEMENT_KEY.partition("/")[0])
"""The kinds that can change the rules of a node."""


class CutsHostTraffic(Failure):
    """A change was not stored, because it would cut the traffic of nodes."""

    def __init__(self) -> None:
        super().__init__("nothing was stored, because the change would cut traffic of nodes; allow it, or use --force")


def add_host_options(parser: argparse.ArgumentParser) -> None:
    """Add ``--force`` and ``--confirm``."""
    summary = "change host policy even if that cuts open connections or recorded flows of nodes"
    parser.add_argument("--force", action="store_true", help=summary)
    summary = "make the nodes roll back this change of host policy unless you run 'cilia policy confirm' in time"
    parser.add_argument("--confirm", action="store_true", help=summary)


async def check_hosts(arguments: argparse.Namespace, session: Session, request: C) -> C:
    """Print the traffic of nodes that a request would cut. Return the request to send.

    Raises:
        CutsHostTraffic: It cuts some, and neither ``--force`` nor ``--dry-run`` is given.
        FirewallOff: ``--confirm`` is given while the host firewall is off.
    """
    if not arguments.confirm and not _may_concern_nodes(request):
        return request
    if (hosts := await find_hosts(session)) is None:
        if arguments.confirm:
            raise FirewallOff("--confirm")
        return request
    from cilia.cli.commands.policy.host_cuts import HostCuts, find_host_cuts  # it loads the policy engine

    changes, is_dry = await _plan(session, request), arguments.dry_run != "none"
    try:
        cuts = await find_host_cuts(session, hosts, changes)
    except (Refused, Unavailable) as error:
        warn(f"failed to check which traffic of nodes the change would cut, so it needs --force: {error}")
        if not (arguments.force or is_dry):
            raise
        cuts = HostCuts(len(hosts))
    _print_cuts("open connections", cuts.connections)
    _print_cuts("recorded flows", cuts.flows)
    if (cuts.connections or cuts.flows) and not (arguments.force or is_dry):
        raise CutsHostTraffic
    if arguments.confirm and not cuts.nodes:
        warn("--confirm has no effect, because the change gives no node new host rules")
    elif (arguments.confirm or cuts.is_manual) and not is_dry:
        inform("check that you can still log in to the nodes, then run 'cilia policy confirm', or they will roll back")
    return replace(request, needs_confirmation=arguments.confirm)


def _print_cuts(title: str, lines: Sequence[str]) -> None:
    if lines:
        warn(f"the change cuts these {title} of nodes:")
    for line in lines[:MAX_LISTED]:
        inform(f"  {line}")
    if len(lines) > MAX_LISTED:
        inform(f"  and {len(lines) - MAX_LISTED:,} more")


def _may_concern_nodes(request: Change) -> bool:
    if isinstance(request, RollbackPolicies):
        return True
    text = request.text if isinstance(request, ApplyPolicies) else " ".join(request.keys)
    return any(kind in text for kind in _KINDS)


async def _plan(session: Session, request: Change) -> list[PolicyChange]:
    """Return the changes that a request makes to the kinds that concern nodes."""
    if isinstance(request, DeletePolicies):
        changes = tuple(PolicyChange(key, ChangeAction.DELETED) for key in request.keys)
    elif isinstance(request, ApplyPolicies):
        changes = (await session.change(POLICY_APPLY, replace(request, dry_run=True))).changes
    else:
        changes = (await session.change(POLICY_ROLLBACK, replace(request, dry_run=True))).changes
    return [each for each in changes if each.action is not ChangeAction.UNCHANGED and each.key.startswith(_KINDS)]
