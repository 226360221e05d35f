"""Keeps copies of the node's host versions, and offers them back after etcd has lost data.

The entries of a version that the policy component no longer resolves refer to identities that are
released or renumbered. They would cut off the networks that the version allows.
"""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.host_policy import (
    POLICY_HOST_OFFER,
    POLICY_HOST_VERSION,
    GetHostVersion,
    HostReport,
    HostVersionContent,
    OfferHostVersion,
    may_have_number,
    version_digest,
)
from cilia.contracts.ids import Identity
from cilia.contracts.messages import ProblemCode
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.files.disk import read_or_set_aside, replace_file, sync_files

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 10.0
DISPLACED: Final = "etcd has other rules under the number of this node's host version; the node ignores them"
_Copies = dict[Identity, HostVersionContent]


class VersionCopies:
    """The content of the versions in the node's report. The supervisor runs ``run``.

    Args:
        is_unknown: Returns True if the policy component does not resolve a version.
    """

    def __init__(self, bus: Bus, file: Path, is_unknown: Callable[[Identity], bool]) -> None:
        self._bus, self._file, self._is_unknown = bus, file, is_unknown
        self._saved = read_or_set_aside(file, _decode) or {}
        self._copies = dict(self._saved)
        self._digests = {version: _digest_of(content) for version, content in self._copies.items()}
        self._displaced: set[Identity] = set()
        """Versions whose numbers have other content in etcd. Their copies cannot be stored."""
        self._report: HostReport | None = None
        self._registrations = self._offered = 0
        self._due = Wakeup()
        self.error = ""

    def __contains__(self, version: Identity) -> bool:
        return version in self._copies and version not in self._displaced

    def digest(self, version: Identity) -> bytes:
        """Return the digest of a version's copy; empty if the copy is missing or damaged."""
        is_intact = version in self._copies and may_have_number(self._digests[version], version)
        return self._digests[version] if is_intact else b""

    def is_published(self) -> bool:
        """Return True if all copies have been offered since the node's latest registration."""
        return not self._copies or self._offered == self._registrations

    async def on_registered(self, _response: object) -> None:
        """Offer the copies, because the node's records may be lost or deleted."""
        self._registrations += 1
        self._due.set()

    def follow(self, report: HostReport) -> None:
        """Keep the versions of a report, and offer the confirmed one if it is unknown."""
        self._report = report
        self._due.set()

    async def run(self) -> None:
        """Fetch, save and offer the copies, until cancelled."""
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            await self._due.wait()
            try:
                await self.sync()
                self.error = DISPLACED if self._displaced else ""
                backoff.reset()
            except (Refused, Unavailable, OSError) as error:
                self.error = f"failed to update the node's copy of its host policy, will retry: {error}"
                await backoff.sleep()
                self._due.set()

    async def sync(self) -> None:
        """Do all that is due.

        Raises:
            Refused, Unavailable, OSError: Some of it is still due.
        """
        report, registrations = self._report, self._registrations
        if report is None or not registrations:
            return
        versions = set(filter(None, (report.confirmed, report.wanted)))
        self._copies = {each: self._copies[each] for each in versions & self._copies.keys()}
        self._digests = {each: self._digests[each] for each in self._copies}
        self._displaced = set(filter(self._is_unknown, self._displaced & versions))
        for version in tuple(self._copies):
            if self._offered != registrations or (version == report.confirmed and self._is_unknown(version)):
                await self._offer(report, version)
        self._offered = registrations
        for version in versions - self._copies.keys():
            if not self._is_unknown(version):
                await self._fetch(version)
        if self._copies != self._saved:
            await asyncio.to_thread(self._write)
            self._saved = dict(self._copies)

    def _write(self) -> None:
        if self._copies:
            replace_file(self._file, msgspec.json.encode(self._copies))
            sync_files([self._file])
        else:
            self._file.unlink(missing_ok=True)

    async def _fetch(self, version: Identity) -> None:
        content = await self._bus.call(POLICY_HOST_VERSION, GetHostVersion(version))
        while content.next:
            page = await self._bus.call(POLICY_HOST_VERSION, GetHostVersion(version, content.next))
            content = replace(page, parts=content.parts + page.parts)
        self._copies[version], self._digests[version] = content, _digest_of(content)

    async def _offer(self, report: HostReport, version: Identity) -> None:
        content = self._copies[version]
        rows = {each.reference: each.row for each in content.parts}
        offer = OfferHostVersion(report.node, report, version, tuple(rows), content.audit)
        try:
            missing = (await self._bus.call(POLICY_HOST_OFFER, offer)).missing
            while missing:  # other nodes offer the same documents
                missing = (await self._bus.call(POLICY_HOST_OFFER, replace(offer, document=rows[missing]))).missing
            self._displaced.discard(version)
        except Refused as refused:
            if refused.problem.code is ProblemCode.CONFLICT:
                self._displaced.add(version)
                return
            if refused.problem.code is not ProblemCode.INVALID:
                raise
            log.warning("discarding the damaged copy of host version %d: %s", version, refused)
            del self._copies[version]


def _digest_of(content: HostVersionContent) -> bytes:
    return version_digest((each.reference for each in content.parts), audit=content.audit)


def _decode(data: bytes) -> _Copies:
    try:
        return msgspec.json.decode(data, type=_Copies)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error
