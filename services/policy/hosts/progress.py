"""Reports how far the nodes have got with their host policies, for ``--wait`` and the status."""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Final

from msgspec.structs import replace

from cilia.bus.rpc.node_poll import summarize_reasons
from cilia.contracts.host_policy import Host, HostState
from cilia.contracts.ids import NodeName
from cilia.contracts.inspection import Spread
from cilia.contracts.realisation import NodeRealised, Realised
from cilia.model.policy.engine.rules import Selector
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from services.policy.hosts.cache import HostCache
from services.policy.hosts.catalog import OPEN
from services.policy.hosts.records import Version

FIREWALL_OFF: Final = (
    "its nodeSelector is not enforced, because the host firewall is off; "
    "set the Helm value hostFirewall.enabled, or CILIA_HOST_FIREWALL=true"
)
PAUSE_SECONDS_PER_NODE: Final = 5e-5
"""Pause after a pass over many nodes, in which more reports arrive."""
FAILED: Final = (HostState.ROLLED_BACK, HostState.SUSPENDED)
Unsettled = Mapping[NodeName, Host]


def find_unsettled(hosts: HostCache, nodes: Iterable[NodeName]) -> Steps[dict[NodeName, Host]]:
    """Return those of some nodes that have not confirmed the version that they need."""
    found = {}
    for node in tuple(nodes) if hosts.is_enabled else ():
        if (host := hosts.describe(node)).state not in (HostState.OPEN, HostState.CONFIRMED):
            found[node] = host
        yield
    return found


def needs_user(host: Host) -> bool:
    """Return True if waiting alone is unlikely to settle a node."""
    return host.state in FAILED or (host.state is HostState.PROBATION and host.awaits_author)


def summarize(unsettled: Iterable[Host]) -> tuple[str, ...]:
    """Return the first few distinct states and reasons, each with its nodes."""
    return summarize_reasons({each.node: _describe(each) for each in unsettled})


def _describe(host: Host) -> str:
    awaits_author = host.state is HostState.PROBATION and host.awaits_author
    reason = "run 'cilia policy confirm' to keep it" if awaits_author else host.reason
    return f"host policy {host.state}: {reason}".removesuffix(": ")


def affected_nodes(hosts: HostCache, keys: Collection[str]) -> set[NodeName]:
    """Return the nodes that need or may still enforce some objects. No keys means any object."""
    wanted, stored = set(keys), hosts.stored
    is_any = not wanted or ENFORCEMENT_KEY in wanted

    @cache
    def contains(version: Version) -> bool:
        return any(is_any or each.key in wanted for each in version.parts)

    if not hosts.is_enabled:
        return set()
    nodes = stored.nodes_with(number for number, each in stored.versions.items() if contains(each)) & hosts.names
    if is_any or not wanted.isdisjoint(hosts.catalog.sources):
        nodes.update(node for node in hosts.names if node not in hosts.needed or contains(hosts.needed[node]))
    return nodes


async def wait_for_hosts(
    hosts: HostCache, nodes: Collection[NodeName], progress: Realised, *, began: float, deadline: float
) -> Realised:
    """Wait until nodes are settled or need a user, and add them to the progress of the pods.

    Args:
        began, deadline: The start and the end of the whole wait, on the event loop's clock.
    """
    now, late, times = asyncio.get_running_loop().time, nodes, dict[NodeName, float]()
    while True:
        seen = hosts.changes
        unsettled = await run_sliced(find_unsettled(hosts, late))
        times |= dict.fromkeys(late, progress.storing_milliseconds + (now() - began) * 1e3)
        if all(map(needs_user, unsettled.values())) or now() >= deadline:
            break
        late = unsettled.keys()
        await asyncio.sleep(len(late) * PAUSE_SECONDS_PER_NODE)
        if hosts.changes == seen:
            await hosts.changed.wait_for(max(0.0, deadline - now()))
    stragglers, done = {*progress.stragglers, *unsettled}, {node: NodeRealised(node, 0, times[node]) for node in nodes}
    for each in progress.nodes:
        done[each.node] = replace(each, milliseconds=max(each.milliseconds, times.get(each.node, 0.0)))
    return replace(
        progress,
        complete=progress.complete and not unsettled,
        nodes=tuple(done[node] for node in sorted(done.keys() - stragglers)),
        stragglers=tuple(sorted(stragglers)),
        reasons=progress.reasons + summarize(unsettled.values()),
    )


def select_nodes(hosts: HostCache, selectors: Iterable[Selector]) -> set[NodeName]:
    """Return the nodes that some ``nodeSelector`` selects; none while the firewall is off."""
    return set[NodeName]().union(*map(hosts.index.select, selectors if hosts.is_enabled else ()))


def find_lacking(hosts: HostCache, key: str, selected: Collection[NodeName], unsettled: Unsettled) -> list[Host]:
    """Return the nodes that have not confirmed a policy as it is now, sorted by name.

    They include the nodes that it no longer selects, but that may still enforce it.
    """

    def lacks(host: Host) -> bool:
        needed, confirmed = hosts.needed.get(host.node), hosts.stored.content(host.confirmed) or OPEN
        if needed is None or host.state in (HostState.SUSPENDED, HostState.UNKNOWN) or needed.audit != confirmed.audit:
            return True
        if any(not each.specs and each.key not in hosts.catalog.sources for each in confirmed.parts):
            return True  # it still has the addresses of a deleted CIDR group
        return any(each not in confirmed.parts for each in needed.parts if each.key == key or not each.specs)

    if not unsettled:
        return []
    unlabelled = hosts.names - hosts.needed.keys() if len(hosts.needed) < len(hosts.names) else ()
    current = {*selected, *unlabelled} if key in hosts.catalog.policies else set()
    former = hosts.stored.nodes_with(hosts.stored.containing.get(key, ())) - current
    found = (unsettled[node] for node in sorted(unsettled.keys() & (current | former)))
    return [each for each in found if (lacks(each) if each.node in current else each.state is not HostState.SUSPENDED)]


def with_host_problem(hosts: HostCache, spread: Spread, lacking: Collection[Host]) -> Spread:
    """Add to a host policy's spread the worst state of the nodes that lack it."""
    if not hosts.is_enabled:
        return replace(spread, host_state="HostFirewallOff", host_problem=FIREWALL_OFF)
    for state in (*FAILED, HostState.PROBATION, HostState.PENDING, HostState.UNKNOWN):
        if found := [each for each in lacking if each.state is state]:
            return replace(spread, host_state=state.value, host_problem="; ".join(summarize(found)))
    return spread
