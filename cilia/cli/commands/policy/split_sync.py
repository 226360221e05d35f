"""Stores a watched directory in several revisions, if it is refused as one.

A refused part is halved. Policies with deny rules come first, and deletions come last.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from cilia.cli.commands.policy.files import join_documents
from cilia.cli.commands.policy.reduced_files import DirectoryReduction, is_too_large, read_objects
from cilia.client.policy_fitting import canonical
from cilia.client.session import Session
from cilia.contracts import policies
from cilia.contracts.ids import history_of
from cilia.contracts.policies import DeletePolicies, PoliciesChanged, PolicyChange, PolicyFile, SyncPolicies
from cilia.contracts.tables import POLICIES
from cilia.manifests.documents import Value
from cilia.runtime.errors import Refused, Unavailable


class _Change(NamedTuple):
    key: str
    file: str
    source: Value
    document: str
    stored: str


@dataclass(slots=True)
class SplitSync:
    """Carries out one sync in parts.

    Attributes:
        send: Sends a request to ``policy.sync``.
        errors: The files that have a policy that was refused even alone, with the cause.
    """

    session: Session
    request: SyncPolicies
    send: Callable[[SyncPolicies], Awaitable[PoliciesChanged]]
    errors: dict[str, str] = field(default_factory=dict)
    _changes: list[PolicyChange] = field(default_factory=list)
    _unstored: set[str] = field(default_factory=set)

    async def run(self) -> PoliciesChanged:
        """Return the changes of all parts, and a revision that contains them.

        Raises:
            Refused: The sync is refused for a reason other than its policies.
        """
        request = self.request
        rows = {key: row for key, row in (await self.session.read(POLICIES)).items() if row.owner == request.owner}
        names = {*request.keep, *(file.name for file in request.files), *(row.file for row in rows.values())}
        empty = replace(request, files=(), keep=tuple(sorted(names)), is_watching=False, allow_overflow=False)
        history = await self._read_history(empty)
        wanted = [
            _Change(
                key, file.name, source, canonical(source, request.namespace), rows[key].document if key in rows else ""
            )
            for file in request.files
            for key, source in read_objects(file, request.namespace)
        ]
        changed = [
            each
            for each in wanted
            if not each.stored or (each.stored, rows[each.key].file) != (each.document, each.file)
        ]
        await self._store_part(
            empty, sorted(changed, key=lambda each: ('gressDeny"' not in each.document, bool(each.stored)))
        )
        broken = self._unstored.union(request.keep)
        gone = rows.keys() - {each.key for each in wanted}
        await self._delete(sorted(key for key in gone if rows[key].file not in broken))
        if await self._read_history(empty) != history:  # the last request tells a recovery that all is stored
            raise Unavailable("etcd", "it lost data while the directory was being stored")
        last = await self.send(replace(empty, is_watching=request.is_watching, broken=tuple(sorted(broken))))
        return PoliciesChanged(last.revision, tuple(self._changes))

    async def _read_history(self, empty: SyncPolicies) -> int:
        return history_of((await self.send(replace(empty, dry_run=True))).revision)

    async def _store_part(self, empty: SyncPolicies, part: Sequence[_Change]) -> None:
        try:
            await self._send_part(empty, part)
        except Refused as refused:
            if len(part) == 1:
                await self._store_reduced(empty, part[0], str(refused))
                return
            await self._store_part(empty, part[: len(part) // 2])
            await self._store_part(empty, part[len(part) // 2 :])

    async def _store_reduced(self, empty: SyncPolicies, change: _Change, cause: str) -> None:
        reduction = DirectoryReduction(self.session, empty.namespace, (empty.owner,))
        document = change.key and await reduction.choose(change.key, change.source, change.stored)
        if document:
            forced = replace(empty, allow_overflow=True, allow_unenforced=True)
            await self._send_part(forced, [change._replace(document=document)])
        else:
            self._unstored.add(change.file)
        effect = "stored anyway" if document == change.document else "stored in a stricter version"
        self.errors[change.file] = f"{cause}; {change.key} is {effect if document else 'left unchanged'}"

    async def _send_part(self, empty: SyncPolicies, part: Sequence[_Change]) -> None:
        documents = defaultdict[str, list[str]](list)
        for each in part:
            documents[each.file].append(each.document)
        if files := tuple(PolicyFile(name, join_documents(some)) for name, some in documents.items()):
            self._changes += (await self.send(replace(empty, files=files))).changes

    async def _delete(self, keys: Sequence[str]) -> None:
        request = DeletePolicies(tuple(keys), self.request.author, cause=self.request.cause)
        try:
            self._changes += (await self.session.change(policies.POLICY_DELETE, request)).changes if keys else ()
        except Refused as refused:
            if len(keys) == 1 or not is_too_large(refused):
                raise
            await self._delete(keys[: len(keys) // 2])
            await self._delete(keys[len(keys) // 2 :])
