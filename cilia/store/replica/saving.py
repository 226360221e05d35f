"""Delays the response to a user's change until the saved state has it.

If saving takes too long, the change becomes a source that the agents remember. A rebuild from an
older copy then waits for an admin (docs/internals/servers.md).
"""

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec

from cilia.bus.rpc.calls import Calls, Handler
from cilia.contracts.keys import Keys
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import ChangeAction
from cilia.contracts.saved_state import UNSAVED, Reached, problem_key, reached_key, request_key, unsaved_source
from cilia.runtime.concurrency.deadline import seconds_left
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, KvstoreError
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.marks import Step

SAVE_SECONDS: Final = 2.0
POLL_SECONDS: Final = 0.025
STATUS_SECONDS: Final = 1.0
CHANGING_CALLS: Final = {
    "ipam": ("drain", "encryption-change"),
    "loadbalancer": ("apply", "delete", "mark"),
    "mesh": ("connect", "disconnect", "secret-encryption"),
    "policy": (
        "apply",
        "sync",
        "delete",
        "rollback",
        "revert",
        "confirm",
        "secret-apply",
        "secret-delete",
        "secret-encryption",
    ),
}
"""The calls by which users change the saved state."""
LAGGING: Final = (
    "changes made with cilia are not saved in Kubernetes yet, so a loss of etcd would lose them; "
    "check the API server and the container manager of cilia-server"
)


@dataclass(frozen=True, slots=True)
class SaveWaiter:
    """A replica's part in saving. It is only used where a manager runs."""

    etcd: Etcd
    keys: Keys
    service: str
    barrier: Barrier

    def guard_calls(self, calls: Calls) -> Calls:
        """Return the calls, of which those that change something wait until it is saved."""
        changing = CHANGING_CALLS.get(self.service, ())
        return {
            name: (kind, partial(self._handle, handler) if name in changing else handler)
            for name, (kind, handler) in calls.items()
        }

    async def warnings(self) -> tuple[str, ...]:
        """Return the warnings for ``cilia status``."""
        marks = self.barrier.marks
        is_lagging = any(each.startswith(UNSAVED) and marks.has(Step.READ, each) for each in marks.sources)
        found = [LAGGING] if is_lagging and not self.barrier.is_recovering else []
        try:
            async with asyncio.timeout(STATUS_SECONDS):
                if problem := await self.etcd.get(problem_key(self.keys)):
                    found.append(f"failed to save etcd's state in Kubernetes: {problem.value.decode(errors='replace')}")
        except (KvstoreError, TimeoutError, Unavailable):  # the status reports etcd's failure itself
            pass
        return tuple(found)

    async def _handle(self, handler: Handler, request: Any) -> Any:
        reply = await handler(request)
        if _is_users_change(request, reply):
            revision = await self.etcd.put(request_key(self.keys, self.service), b"")
            source = unsaved_source(self.etcd.seen_cluster_id, revision)
            if not await finishes_within(min(SAVE_SECONDS, seconds_left() / 2), self._wait_saved(source)):
                await self._mark_unsaved(revision)
        return reply

    async def _wait_saved(self, source: str) -> None:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            record = await self.etcd.get(reached_key(self.keys))
            if record and msgspec.json.decode(record.value, type=Reached).covers(source):
                return

    async def _mark_unsaved(self, revision: int) -> None:
        """Record a source. It replaces this component's earlier ones, because it includes them."""
        cluster_id, prefix = self.etcd.seen_cluster_id, f"{self.keys.history(self.service)}/{Step.READ}/"
        await self.barrier.mark(self.etcd.history, Step.READ, unsaved_source(cluster_id, revision))
        records, _ = await self.etcd.range(prefix + UNSAVED, keys_only=True)
        earlier = Reached().advanced(cluster_id, revision - 1)
        await self.etcd.delete_many([each.key for each in records if earlier.covers(each.key.removeprefix(prefix))])


def _is_users_change(request: object, reply: object) -> bool:
    if getattr(request, "dry_run", False) or is_imported(getattr(request, "author", "")):
        return False
    changes = getattr(reply, "changes", (reply,))
    return any(getattr(each, "action", None) is not ChangeAction.UNCHANGED for each in changes)
