"""Derives a simulated agent's subscriptions and shards from those of a real agent. No I/O."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final, NamedTuple

from bench.scale.cluster import NAME
from bench.scale.population import node_name
from bench.scale.simulated_agents import MODEL
from bench.scale.workload import Workload, namespace_identities
from cilia.contracts.ids import Identity
from cilia.contracts.subjects import VERSION
from cilia.contracts.tables import ADDRESSES, RESOLVED
from cilia.contracts.workloads import MACHINES, WORKLOADS

ROOT: Final = f"cilia.{VERSION}.{NAME}"
BROADCAST_NODES: Final = 100
"""Only nodes with lower numbers subscribe to the beacons, and to the deltas of whole tables."""


class Interests(NamedTuple):
    """What one agent receives."""

    commands: bytes
    """Its SUB commands, except those for the addresses of peers."""
    peer_commands: bytes
    shards: dict[str, str]
    """Table -> its shards, separated by spaces to save memory. ``*`` means all shards."""


def interests_of(workload: Workload, number: int, model_subjects: Iterable[str]) -> Interests:
    """Return the model's interests, with another node's name, identities and peers."""
    node, shards = node_name(number), defaultdict[str, list[str]](list)
    subjects = [f"_INBOX.agent.{node}.sim.*.*"]
    for subject in model_subjects:
        if subject.startswith(f"{ROOT}.delta."):
            _, table, shard = subject.rsplit(".", 2)
            shards[table].append(node if shard == MODEL else shard)
        elif number < BROADCAST_NODES or not subject.startswith(f"{ROOT}.beacon."):
            subjects.append(subject.replace(f".{MODEL}", f".{node}"))
    own = workload.identities_on(number)
    shards[RESOLVED.name] = [*{*shards[RESOLVED.name]} - {*map(str, workload.identities_on(0))} | {*map(str, own)}]
    shards[ADDRESSES.name] = _peers(own, len(shards[ADDRESSES.name]))
    shards[WORKLOADS.name] = shards[MACHINES.name] = [node]
    for table, names in shards.items():
        if number < BROADCAST_NODES or names != ["*"]:
            subjects += [f"{ROOT}.delta.{table}.{shard}" for shard in names]
    commands, peer_commands, of_peers = bytearray(), bytearray(), f"{ROOT}.delta.{ADDRESSES.name}."
    for sid, subject in enumerate(subjects):
        (peer_commands if subject.startswith(of_peers) else commands).extend(f"SUB {subject} {sid}\r\n".encode())
    return Interests(
        bytes(commands), bytes(peer_commands), {table: " ".join(names) for table, names in shards.items() if names}
    )


def _peers(identities: Sequence[int], count: int) -> list[str]:
    neighbours = dict.fromkeys(chain.from_iterable(namespace_identities(Identity(each)) for each in identities))
    return [*map(str, list(neighbours)[:count])]
