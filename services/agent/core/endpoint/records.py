"""Stores the records of local pods on disk, and tolerates a full disk or a damaged file.

Each record has two copies, so that a pod survives one damaged file. Files are written immediately,
to survive an agent crash, and synced shortly afterwards, to survive a reboot. Callers do not wait
for the sync, because a reboot destroys the pods' links anyway.

While the disk is not writable, new pods are rejected with an explicit error. Changes to existing
pods are kept in memory and written when space is available.
"""

import asyncio
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from cilia.contracts.ids import EndpointId
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.recent import LastEvent
from cilia.runtime.files.disk import rename_damaged, replace_file, sync_files
from services.agent.base.errors import RecordWriteFailed
from services.agent.core.endpoint.store import Pod

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 5.0
TEST_WRITE_DATA: Final = bytes(4096)
MAC_BYTES: Final = 6


@dataclass(slots=True)
class RecordCounters:
    """Records that were found damaged."""

    damaged: int = counter("corrupt endpoint state files that were set aside")


class PodRecords:
    """The pod records in a directory. The supervisor runs ``run``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._unwritten: dict[EndpointId, Pod | None] = {}
        """Failed writes to retry. None means that the record must be deleted."""
        self._unsynced: set[Path] = set()
        self._wake = Wakeup()
        self.counters = RecordCounters()
        self.last_damage = LastEvent()
        self.last_error = ""
        """Why records cannot be written; empty if they can."""
        self.lost: set[EndpointId] = set()
        """Pods for which no intact copy of the record was found."""

    @property
    def pending(self) -> int:
        """Number of pods whose record on disk is out of date."""
        return len(self._unwritten)

    def load(self) -> list[Pod]:
        """Return all stored pods. Set corrupt files aside, and delete partly written ones."""
        for path in self._directory.glob("*.new"):
            path.unlink(missing_ok=True)
        names = {path.stem for path in self._directory.glob("[0-9]*") if path.suffix in (".json", ".copy")}
        numbers = sorted(EndpointId(int(name)) for name in names if name.isdecimal())
        return [pod for number in numbers if (pod := self._read(number)) is not None]

    def save(self, pod: Pod) -> None:
        """Write a pod's record. For an existing pod, a failed write is retried in the background.

        Raises:
            RecordWriteFailed: The pod is new and the write failed. No file is left behind.
        """
        is_known = any(path.exists() for path in self._paths(pod.id)) or pod.id in self._unwritten
        try:
            self._write(pod)
        except OSError as error:
            self._record_error(error)
            self._wake.set()
            if not is_known:
                self.remove(pod.id)
                raise RecordWriteFailed(self._directory, error) from error
            self._unwritten[pod.id] = pod
        else:
            self._unwritten.pop(pod.id, None)

    def remove(self, endpoint: EndpointId) -> None:
        """Delete a pod's record. A failure is retried in the background."""
        self._unwritten.pop(endpoint, None)
        try:
            self._unlink(endpoint)
        except OSError as error:
            self._record_error(error)
            self._wake.set()
            self._unwritten[endpoint] = None

    async def run(self) -> None:
        """Sync written files and retry failed writes, until cancelled."""
        while True:
            await self._wake.wait()
            paths, self._unsynced = self._unsynced, set()
            try:
                self._retry_writes()
                await asyncio.to_thread(sync_files, paths)
            except OSError as error:
                self._unsynced |= paths
                self._record_error(error)
                await asyncio.sleep(RETRY_SECONDS)
                self._wake.set()
            else:
                self.last_error = self.last_error if self._unwritten else ""

    def _retry_writes(self) -> None:
        for endpoint, pod in list(self._unwritten.items()):
            if pod is None:
                self._unlink(endpoint)
            else:
                self._write(pod)
            del self._unwritten[endpoint]
        if self.last_error:  # new records were refused: check whether the disk is writable now
            probe = self._directory / "probe"
            replace_file(probe, TEST_WRITE_DATA)
            probe.unlink()
            log.warning("endpoint state can be written to disk again, so new pods are accepted")

    def _read(self, endpoint: EndpointId) -> Pod | None:
        """Read a pod from the first intact copy of its record."""
        for path in self._paths(endpoint):
            try:
                pod = read_pod(endpoint, path.read_bytes())
            except FileNotFoundError:
                continue
            except (OSError, ValueError, msgspec.MsgspecError) as error:
                self.counters.damaged += 1
                self.last_damage.record()
                rename_damaged(path, error)
                continue
            if not self._paths(endpoint)[0].exists():
                self._unwritten[endpoint] = pod
                self._wake.set()
            return pod
        self.lost.add(endpoint)
        return None

    def _write(self, pod: Pod) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        data = msgspec.json.format(msgspec.json.encode(pod), indent=1)
        for path in reversed(self._paths(pod.id)):
            replace_file(path, data)
        self._unsynced.update(self._paths(pod.id))
        self._wake.set()

    def _unlink(self, endpoint: EndpointId) -> None:
        for path in self._paths(endpoint):
            path.unlink(missing_ok=True)

    def _paths(self, endpoint: EndpointId) -> tuple[Path, Path]:
        return self._directory / f"{endpoint}.json", self._directory / f"{endpoint}.copy"

    def _record_error(self, error: OSError) -> None:
        if not self.last_error:
            log.error("failed to write endpoint state, refusing new pods: %s", error)
        self.last_error = (
            f"the node accepts no new pods: failed to write endpoint state to {self._directory}: {error.strerror}"
        )


def read_pod(endpoint: EndpointId, data: bytes) -> Pod:
    """Decode the record of a pod.

    Raises:
        ValueError, msgspec.DecodeError: The record is invalid, or belongs to another pod.
    """
    pod = msgspec.json.decode(data, type=Pod)
    if pod.id != endpoint:
        raise ValueError(f"the state file of endpoint {endpoint} contains endpoint {pod.id} instead")
    if not pod.address_ints or len(bytes.fromhex(pod.mac.replace(":", ""))) != MAC_BYTES:
        raise ValueError("the endpoint has no IP address or no valid MAC address")
    return pod
