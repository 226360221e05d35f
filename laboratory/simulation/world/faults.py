"""Executes the faults of a simulation scenario."""

from collections.abc import Mapping
from copy import deepcopy
from itertools import starmap
from typing import Any, Final

from cilia.contracts.ids import NodeName
from cilia.store.kvstore import put
from cilia.store.kvstore.schema import message
from cilia.store.replica.rebuild import HISTORY_STEP, first_marks
from laboratory.simulation.cluster import BUS, CLUSTER, KVSTORE, SERVICES, Cluster
from laboratory.simulation.servers.etcd import SYNC_SECONDS, back_up
from laboratory.simulation.servers.store import Store
from laboratory.simulation.world.model import Model
from laboratory.simulation.world.rows import KEYS
from services.kubernetes.saved.choice import SavedKeys, Saving

OFFLINE: Final = "offline"
Backup = tuple[Store, dict[str, list[Any]]]
"""A copy of etcd's state, and the possible values of each policy and Service at that time."""


class Faults:
    """Has one public method per fault. Its arguments are the rest of the act's line."""

    def __init__(self, cluster: Cluster, model: Model) -> None:
        self._cluster = cluster
        self._model = model
        self._backup: Backup = back_up(cluster.disk), {}
        self._saved: dict[str, bytes] = {}

    async def kill(self, name: str) -> None:
        """Send SIGKILL."""
        if self._cluster.processes[name].is_running:
            self._cluster.kill(name)

    async def stop(self, name: str) -> None:
        """Send SIGTERM."""
        self._cluster.processes[name].stop()

    async def start(self, name: str) -> None:
        """Start a process unless it is running."""
        if not self._cluster.processes[name].is_running:
            self._cluster.start(name)

    async def freeze(self, name: str) -> None:
        """Send SIGSTOP."""
        self._cluster.processes[name].freeze()

    async def thaw(self, name: str) -> None:
        """Send SIGCONT."""
        process = self._cluster.processes[name]
        if process.is_running:
            process.thaw(self._cluster.loop)

    async def cut(self, source: str, target: str) -> None:
        """Block traffic from ``source`` to ``target``, in that direction only."""
        self._cluster.network.cut.add((source, target))

    async def heal(self, source: str, target: str) -> None:
        """Unblock traffic from ``source`` to ``target``."""
        self._cluster.network.heal([(source, target)])

    async def jump(self, name: str, seconds: str) -> None:
        """Set the wall clock of a machine ahead, or back."""
        self._cluster.processes[name].wall_offset += float(seconds)

    async def disk(self, seconds: str) -> None:
        """Set the duration of etcd's disk writes; 0 restores the default."""
        self._cluster.disk.sync_seconds = float(seconds) or SYNC_SECONDS

    async def fill(self) -> None:
        """Fill etcd's disk."""
        self._cluster.disk.is_full = True

    async def clear(self) -> None:
        """Free space on etcd's disk."""
        self._cluster.disk.is_full = False

    async def compact(self) -> None:
        """Compact etcd up to its current revision."""
        store = self._cluster.disk.store
        if store.revision > store.compacted:
            store.compact(store.revision)

    async def backup(self) -> None:
        """Take a backup of etcd."""
        self._backup = back_up(self._cluster.disk), self._model.stored()

    async def restore(self, mode: str = "") -> None:
        """Restart etcd from the backup. With ``offline``, all components are stopped meanwhile."""
        await self._replace_data(self._backup, mode)

    async def wipe(self, mode: str = "") -> None:
        """Restart etcd without data. With ``offline``, all components are stopped meanwhile."""
        await self._replace_data((Store(), {}), mode)

    async def save(self) -> None:
        """Save the nodes, blocks and identities for :meth:`rebuild`."""
        self._saved = self._saved_keys(Saving.BATCHED)

    async def rebuild(self, after_history: str = "") -> None:
        """Replace the whole control plane. etcd gets the users' requests and the last ``save``."""
        cluster, disk = self._cluster, self._cluster.disk
        histories = (int(value) for key, value in cluster.keys().items() if key.startswith(KEYS.histories))
        history = int(after_history or max(histories, default=0)) + HISTORY_STEP
        values = self._saved | self._saved_keys(Saving.AT_ONCE)
        stopped = [KVSTORE, BUS, *(name for name in cluster.processes if name.partition("-")[0] in SERVICES)]
        for name in stopped:
            await self.kill(name)
        disk.store, disk.cluster_id = Store(), disk.cluster_id + 1
        writes = [
            *starmap(put, values.items()),
            *first_marks(KEYS, history, str(disk.cluster_id), has_saved_state=True),
        ]
        for each in writes:
            disk.store.txn(message("TxnRequest")(success=[each.request]))
        self._model.disruptions += 1
        self._model.absent.update(node for node in cluster.nodes if KEYS.node(NodeName(node)) not in values)
        for name in stopped:
            await self.start(name)

    def _saved_keys(self, saving: Saving) -> dict[str, bytes]:
        choice = SavedKeys(CLUSTER)
        return {key: value for key, value in self._cluster.keys().items() if choice.saving_of(key, value) is saving}

    async def _replace_data(self, backup: Backup, mode: str) -> None:
        store, stored = backup
        stopped = [KVSTORE]
        if mode == OFFLINE:
            stopped += [name for name in self._cluster.processes if name.partition("-")[0] in SERVICES]
            self._forget_nodes()
        for name in stopped:
            await self.kill(name)
        self._cluster.disk.store = deepcopy(store)
        self._model.restore(stored)
        for name in stopped:
            await self.start(name)

    def _forget_nodes(self) -> None:
        """Accept lost packets, because nodes and pods are unknown until their agents register."""
        self._model.removed.update(self._cluster.nodes)
        for pod in self._model.pods.values():
            pod.is_known = False

    async def empty(self) -> None:
        """Delete all keys in etcd, as an accidental ``etcdctl del`` would."""
        whole = message("RequestOp")(request_delete_range=message("DeleteRangeRequest")(key=b"\0", range_end=b"\0"))
        self._forget_nodes()
        self._model.restore({})
        if self._cluster.etcd.server is not None:
            self._cluster.etcd.server.call("KV/Txn", message("TxnRequest")(success=[whole]))

    async def lose(self, share: str) -> None:
        """Make NATS drop this fraction of all messages; 0 ends the loss."""
        part, chance = float(share), self._cluster.chance
        self._cluster.nats.loses = lambda _subject: part > 0 and chance.random() < part

    async def stall(self, table: str) -> None:
        """Make NATS drop all messages of one table, so that the others get ahead of it."""
        self._cluster.nats.loses = lambda subject: table in subject.split(".")[4:5]


def healing(cluster: Cluster) -> Mapping[str, list[tuple[str, ...]]]:
    """Return the acts that undo all faults, by name, in order."""
    processes = cluster.processes.items()
    return {
        "lose": [("0",)],
        "clear": [()],
        "disk": [("0",)],
        "heal": sorted(cluster.network.cut),
        "thaw": [(name,) for name, process in processes if process.is_running and process.is_held],
        "start": [(name,) for name, process in processes if not process.is_running],
    }
