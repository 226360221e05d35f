"""Coordinates changes of encryption between the clusters of a mesh. No I/O.

Encryption is enabled, disabled or rekeyed in several steps. A cluster takes its next step only if
its nodes can then still exchange traffic with the nodes of the connected clusters.
"""

from collections.abc import Iterator, Mapping
from typing import TypeAlias

from msgspec.structs import replace

from cilia.contracts.encryption import Phase, Plan, Progress, Step, Straggler
from services.ipam.encryption.steps import Stamp, new_version, with_target

Remotes: TypeAlias = Mapping[str, Progress]
"""The connected clusters by name."""


def leading_key_step(remotes: Remotes) -> int:
    """Return the highest key step that all nodes of some remote cluster have reached."""
    return max((remote.key_step for remote in remotes.values()), default=0)


def sync_with_remotes(plan: Plan, remotes: Remotes, stamp: Stamp) -> Plan:
    """Join the rotations of remote clusters, and stop requiring the nodes of clusters that left."""
    followed = with_target(plan, plan.target.phase, key_step=leading_key_step(remotes))
    if followed != plan:
        plan = replace(followed, changed_ns=stamp.now_ns) if plan.is_settled else replace(plan, target=followed.target)
    clusters = {"", *awaited_clusters(plan, remotes)}
    revisions = tuple(each for each in plan.revisions if each[0] in clusters)
    return plan if revisions == plan.revisions else new_version(replace(plan, revisions=revisions), stamp)


def awaited_clusters(plan: Plan, remotes: Remotes) -> Remotes:
    """Return the remote clusters that are not skipped."""
    return {name: remote for name, remote in remotes.items() if f"{name}/" not in plan.skipped}


def stragglers(plan: Plan, following: Step, remotes: Remotes) -> list[Straggler]:
    """Return the remote clusters that are not ready for this cluster's next step."""
    return [
        Straggler(f"{name}/", _wait_reason(plan, name, remote))
        for name, remote in sorted(awaited_clusters(plan, remotes).items())
        if not _allows_step(remote, plan.step, following)
    ]


def warnings(plan: Plan, remotes: Remotes) -> Iterator[str]:
    """Describe the remote clusters that disagree with this one about encryption."""
    own = Progress.of(plan)
    for name, remote in sorted(remotes.items()):
        if own.highest.includes(Phase.SENDING) and remote.lowest is Phase.OFF:
            yield f"cluster {name} does not encrypt, so its pods are unreachable; enable encryption in cluster {name}"
        elif remote.highest.includes(Phase.SENDING) and own.lowest is Phase.OFF:
            yield f"cluster {name} encrypts, so its pods are unreachable; enable encryption in this cluster"
        elif remote.is_enabled and not own.is_enabled and plan.is_settled:
            yield f"cluster {name} is waiting for this cluster to enable encryption"
        elif not remote.is_enabled and remote.highest is not Phase.OFF and own.is_enabled and plan.is_settled:
            yield f"cluster {name} is waiting for this cluster to disable encryption"


def _allows_step(remote: Progress, step: Step, following: Step) -> bool:
    if following.phase is step.phase:
        is_rotating = step.phase.includes(Phase.STRICT) and following.key_step == step.key_step + 1
        return not is_rotating or remote.highest is Phase.OFF or remote.key_step >= step.key_step
    if following.phase is Phase.KEYS or step.phase.includes(Phase.STRICT):
        return True
    if following.phase.includes(step.phase):
        max_lag = 0 if remote.lowest is Phase.KEYS else 1
        will_change_keys = step.key_step - remote.key_step > max_lag and not remote.lowest.includes(Phase.SENDING)
        return remote.is_enabled and remote.lowest.includes(step.phase) and not will_change_keys
    if step.phase is Phase.SENDING:  # a cluster that is still going up could become strict at the same moment
        return not remote.highest.includes(Phase.PEERS if remote.is_enabled else Phase.STRICT)
    # A strict cluster already drops this cluster's clear text, so waiting for it saves no traffic.
    return step.phase is Phase.KEYS or Phase.SENDING not in (remote.lowest, remote.highest)


def _wait_reason(plan: Plan, name: str, remote: Progress) -> str:
    is_enabled = plan.target.phase is not Phase.OFF
    if remote.is_enabled != is_enabled:
        return f"{'enable' if is_enabled else 'disable'} encryption in cluster {name}"
    return (
        f"it last reported phase {remote.previous.phase} and key rotation step {remote.key_step}; "
        f"check 'cilia mesh status' here and 'cilia encrypt status' in cluster {name}"
    )
