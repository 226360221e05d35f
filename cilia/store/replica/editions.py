"""Accepts the first object of a new kind only when all replicas and agents know the kind.

An older process would not enforce the object. Further objects of its edition need no check, so that
a node that is down blocks no edit. Neither does a recovery, which only stores what etcd has lost.
"""

import asyncio
from collections.abc import Collection, Iterable
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.fanout import call_replicas
from cilia.contracts.kinds import edition_of, kind_of
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.principals import ELECTED, Role
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.runtime.text.lists import join_few
from cilia.store.replica.barrier import Barrier

RESPONSE_SECONDS: Final = 3.0
_OPTIONAL_ROLES: Final = (Role.KUBERNETES, Role.MESH, Role.RECORDER, Role.OPERATOR)
"""Components without which objects are still enforced."""
_AGENT: Final = "agent "
_OLDER_AGENTS: Final = "; some agents run an older release"


def awaits_agents(problem: Problem) -> bool:
    """Return True if a kind was refused because of agents, whose upgrade can take hours."""
    return problem.message.endswith(_OLDER_AGENTS)


async def require_known_kinds(bus: Bus, barrier: Barrier, stored: Collection[str], written: Iterable[str]) -> None:
    """Check the keys that a change writes, given the keys or kinds that are stored.

    Raises:
        Refused: A process is too old for one of the kinds, or its release is unknown.
    """
    kinds = {kind_of(key) for key in written if edition_of(key)}
    if not kinds or barrier.is_recovering:
        return
    kind = max(sorted(kinds), key=edition_of)
    if any(edition_of(key) >= edition_of(kind) for key in stored):
        return
    found = await asyncio.gather(*(_find_older(bus, role, edition_of(kind)) for role in ELECTED))
    if older := [name for names in found for name in names]:
        text = (
            f"all replicas and agents must know the kind {kind}, but these have not confirmed it: {join_few(older)}; "
            "wait until 'cilia status' shows them; during an upgrade, finish it, including the new permissions "
            "('cilia pki init' and 'cilia pki authorize'), and check it with 'cilia version'"
        )
        text += _OLDER_AGENTS if any(each.startswith(_AGENT) for each in older) else ""
        raise Refused(Problem(ProblemCode.CONFLICT, text, "kind", kind))


async def _find_older(bus: Bus, role: Role, edition: int) -> list[str]:
    try:  # a rollout can have more replicas than expected, so always wait for late responses
        replicas = await call_replicas(
            bus, REPLICA_STATUS.of(role), Empty(), timeout=RESPONSE_SECONDS, are_all=lambda _: False
        )
    except NoResponders:
        return [] if role in _OPTIONAL_ROLES else [f"{role} (not running)"]
    except (Refused, Unavailable):
        return [f"{role} (no response)"]
    older = [f"{role} {each.replica}" for each in replicas if each.build.edition < edition]
    groups = (group for each in replicas for group in each.agents if group.build.edition < edition)
    older += [_AGENT + name for group in groups for name in group.names]
    is_complete = any(each.leading and each.expected_replicas <= len(replicas) for each in replicas)
    return older if is_complete else [*older, f"{role} (a replica or the leader is missing)"]
