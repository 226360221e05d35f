"""Replaces the refused policies of a watched directory with stricter versions that are accepted."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from cilia.cli.commands.policy.files import join_documents
from cilia.client.policy_fitting import canonical, find_fit
from cilia.client.session import Session
from cilia.contracts.messages import ProblemCode
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies, NodeForecast, PolicyFile
from cilia.contracts.tables import POLICIES, PolicyObject
from cilia.manifests.documents import Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.objects import list_objects
from cilia.manifests.texts import read_documents
from cilia.model.policy.language.left_out import LEFT_OUT, ORIGINAL_NAME, read_annotation
from cilia.model.policy.language.parse import KINDS
from cilia.model.policy.reduction.outline import key_of
from cilia.model.policy.reduction.second_names import rename, second_key
from cilia.runtime.errors import Refused, Unavailable

Objects = list[tuple[str, Value]]


def is_too_large(refused: Refused) -> bool:
    """Return True if a request exceeds a limit of the bus or of an etcd transaction."""
    return any(f"({limit}" in refused.problem.message for limit in ("max_payload", "max-txn-ops", "max-request-bytes"))


def read_objects(file: PolicyFile, namespace: str) -> Objects:
    """Return the key and value of each object. An unreadable one has no key."""
    found, documents = list[tuple[str, Value]](), []
    with suppress(BadPolicy):
        documents = read_documents(file.text, file.name)
    for document in documents:
        try:
            found += [(key_of(at.value, namespace), at.value) for at in list_objects(document, KINDS)]
        except BadPolicy:
            found.append(("", None))
    return found


@dataclass(slots=True)
class ReducedFile:
    """The documents to store for a file, and how they differ from it."""

    documents: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    keep: set[str] = field(default_factory=set)
    """The files whose stored policies must stay, because an object of this file has no document."""

    def add(self, key: str, document: str) -> None:
        """Record the document to store for an object; empty if there is none."""
        if not document:
            self.notes.append(f"{key} is left unchanged" if key else "an object that is not a named policy is skipped")
            return
        self.documents.append(document)
        if name := read_annotation(document, ORIGINAL_NAME):
            self.notes.append(f"the name {name} is taken, so the policy is stored as {key}")
        if left_out := read_annotation(document, LEFT_OUT):
            self.notes.append(f"a stricter version of {key} is stored, in which {left_out}")


@dataclass(slots=True)
class DirectoryReduction:
    """Prepares one sync. It only sends dry runs, so that the sync remains one revision."""

    session: Session
    namespace: str
    owners: Sequence[str]
    """The owners whose policies the sync may replace, starting with its own."""
    _changed: list[str] = field(default_factory=list)
    """The new documents so far, which must fit together."""

    async def reduce(self, files: Sequence[PolicyFile], refused: Collection[str]) -> dict[str, ReducedFile]:
        """Return replacements for the refused files, or for all if the rest does not fit."""
        objects = {file.name: read_objects(file, self.namespace) for file in files}
        if not any(key for some in objects.values() for key, _ in some):
            return {}
        rows = await self.session.read(POLICIES)
        stored = {key: row.document for key, row in rows.items()}
        taken = {key for key, row in rows.items() if row.owner not in self.owners or is_imported(row.author)}
        refused = {*refused, *self._rename_conflicts(objects, rows, taken)}
        counts = Counter(key for some in objects.values() for key, _ in some if key)
        taken |= {key for key in counts if counts[key] > 1}
        refused = {*refused, *(name for name, some in objects.items() for key, _ in some if key in taken)}
        others = {
            key: canonical(each, self.namespace) for name in objects.keys() - refused for key, each in objects[name]
        }
        problem = await self._add_documents([each for key, each in others.items() if each != stored.get(key)])
        fit_together = problem is not ProblemCode.EXHAUSTED  # the sync reports other problems
        names = [name for name in sorted(objects, key=refused.__contains__) if name in refused or not fit_together]
        return {name: await self._reduce_file(name, objects[name], rows, taken) for name in names}

    def _rename_conflicts(
        self, objects: Mapping[str, Objects], rows: Mapping[str, PolicyObject], taken: Collection[str]
    ) -> set[str]:
        """Give second names to the policies whose names are taken, and return their files.

        Among several files, a name stays with the file that it is stored from, or else the first.
        """
        holders = {
            key: name for name, some in objects.items() for key, _ in some if key in rows and rows[key].file == name
        }
        files = set()
        for name, some in objects.items():
            seen = Counter[str]()
            for index, (key, source) in enumerate(some):
                is_taken = key in taken or holders.setdefault(key, name) != name or seen[key]
                if is_taken and (second := second_key(key, f"{self.owners[0]} {name} {seen[key]}")):
                    some[index] = second, rename(source, second)
                    files.add(name)
                seen[key] += 1
        return files

    async def _reduce_file(
        self, name: str, objects: Sequence[tuple[str, Value]], rows: Mapping[str, PolicyObject], taken: Collection[str]
    ) -> ReducedFile:
        file = ReducedFile()
        for key, source in objects:
            row = rows.get(key)
            document = await self.choose(key, source, row.document if row else "") if key and key not in taken else ""
            file.add(key, document)
            if not document:
                file.keep.add(row.file if row and row.owner == self.owners[0] else name)
        return file

    async def choose(self, key: str, source: Value, stored: str) -> str:
        """Return the document to store for an object; empty if there is none."""
        whole = canonical(source, self.namespace)
        if whole and (whole == stored or not await self._add_documents([whole])):
            return whole
        document = next(iter((await find_fit(key, source, stored, self._dry_run)).documents), "")
        if document not in ("", stored):
            self._changed.append(document)
        return document

    async def _add_documents(self, documents: Sequence[str]) -> ProblemCode | None:
        """Add documents to the change, or return why they cannot be added."""
        try:
            if documents and any(each.peak > each.capacity for each in await self._dry_run(*documents)):
                return ProblemCode.EXHAUSTED
        except Refused as refused:
            return refused.problem.code
        self._changed += documents
        return None

    async def _dry_run(self, *documents: str) -> Sequence[NodeForecast]:
        text = join_documents((*self._changed, *documents))
        request = ApplyPolicies(
            text, author=self.session.person, dry_run=True, allow_unenforced=True, allow_overflow=True
        )
        try:
            return (await self.session.change(POLICY_APPLY, request)).forecast
        except Refused as refused:
            if refused.problem.code in (ProblemCode.UNAVAILABLE, ProblemCode.BUSY):  # no reason to drop a rule
                raise Unavailable("policy", refused.problem.message) from refused
            if not (self._changed and is_too_large(refused)):
                raise
        self._changed.clear()  # the sync will need several revisions
        return await self._dry_run(*documents)
