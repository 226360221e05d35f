"""Finds the policies that require authentication, before ``cilia encrypt disable`` proceeds.

Without encryption, rules that require authentication allow no traffic between nodes.
"""

from collections.abc import Sequence
from typing import Final

from cilia.cli.commands.output import warn
from cilia.cli.commands.session import try_lookup
from cilia.client.session import Session
from cilia.contracts.tables import POLICIES, PolicyObject, policy_name
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.errors import Failure, Unavailable
from cilia.runtime.text.lists import join_few

_DISABLE_WARNING: Final = "without encryption, their rules with authentication allow no traffic between nodes"
_MAX_NAMES: Final = 20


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
