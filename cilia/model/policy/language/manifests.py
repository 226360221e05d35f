"""Reads manifest files, and continues past invalid objects to collect all errors.

Objects of unrelated kinds, such as Deployments, are skipped.
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import ClassVar, Generic, TypeVar

from cilia.contracts.kinds import KINDS as ALL_KINDS
from cilia.contracts.names import MAX_TEXT_LENGTH
from cilia.manifests.documents import Field
from cilia.manifests.errors import BadPolicy
from cilia.manifests.objects import list_objects, name_field
from cilia.manifests.shared_kinds import describe_unrelated, is_misspelt
from cilia.manifests.texts import read_documents
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.model.policy.language.parse import KINDS, ParsedPolicy, parse_edited

T = TypeVar("T")


@dataclass(slots=True)
class Manifests(ABC, Generic[T]):
    """The objects of the supported kinds in a set of files, with all errors and warnings.

    Attributes:
        noun: The word for such an object in messages.
        namespace: The default namespace.
        strict: Objects of unrelated kinds are errors.
        objects: The objects by key. Use them only if there are no ``errors``.
        skipped: Objects of unrelated kinds, as ``file:line:column: kind``.
        warnings: Fields that have no effect and are not stored.
        postpones: The objects of gateways go to ``postponed``, for :meth:`read_postponed`.
    """

    noun: ClassVar[str]
    kinds: ClassVar[Collection[str]]
    namespace: str = "default"
    allow_unenforced: bool = False
    strict: bool = False
    objects: dict[str, T] = field(default_factory=dict)
    errors: list[BadPolicy] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    postpones: bool = False
    postponed: list[Field] = field(default_factory=list)
    _sources: dict[str, str] = field(default_factory=dict)

    @abstractmethod
    def parse(self, at: Field) -> tuple[str, T]:
        """Read one object; return its key with it."""

    @abstractmethod
    def is_foreign(self, kind: str) -> bool:
        """Return True if an unknown kind is unrelated, rather than a misspelt supported kind."""

    def read(self, source: str, text: str) -> None:
        """Read one more file."""
        with self._collect_errors():
            for document in read_documents(text, source):
                document.document.allow_unenforced = self.allow_unenforced
                with self._collect_errors():
                    for at in self._objects_in(document):
                        with self._collect_errors():
                            self._read_object(at)
                self.warnings += document.document.warnings

    def read_postponed(self, at: Field, skip_warning: str) -> None:
        """Read an object. With a warning, skip it, and report its error as a warning too."""
        if not skip_warning:
            reported = len(at.document.warnings)
            with self._collect_errors():
                self._add(at)
            self.warnings += at.document.warnings[reported:]
            return
        self.warnings.append(f"{at.document.source}: {skip_warning}")
        try:
            self.parse(at)
        except BadPolicy as error:
            self.warnings.append(str(error))

    def _objects_in(self, document: Field) -> Iterable[Field]:
        """Return the objects of a document, which may be what ``cilia ... -o yaml`` printed."""
        if isinstance(document.value, list):
            return [item.mapping().get("document") or item for item in document.items()]
        body = document.mapping()
        return list_objects(document if "kind" in body else body.get("document") or document, self.kinds)

    def _read_object(self, at: Field) -> None:
        kind, source = at.mapping().require("kind"), at.document.source
        may_skip = not self.strict and kind.text().isascii()  # Kubernetes has only ASCII kinds
        unrelated = describe_unrelated(at) if kind.text() in self.kinds else ""
        is_unknown = kind.text() not in self.kinds and not is_misspelt(at, self.kinds)
        if may_skip and (unrelated or is_unknown) and self.is_foreign(kind.text()):
            line, column = at.document.place(kind.path)
            self.skipped.append(f"{source}:{line}:{column}: {unrelated or kind.text()}")
            return
        if unrelated:
            kind.refuse(f"{unrelated} is not a {self.noun}")
        known = ALL_KINDS.get(kind.text())
        if self.postpones and (known.feature if known else not is_unknown):
            self.postponed.append(at)
        else:
            self._add(at)

    def _add(self, at: Field) -> None:
        key, parsed = self.parse(at)
        if key in self.objects:
            name_field(at).refuse(f"is defined twice: it is also in {self._sources[key]}")
        self.objects[key], self._sources[key] = parsed, at.document.source

    @contextmanager
    def _collect_errors(self) -> Iterator[None]:
        try:
            yield
        except BadPolicy as error:
            self.errors += sorted((error, *error.others), key=lambda each: (each.line, each.column))


@dataclass(slots=True)
class PolicyManifests(Manifests[ParsedPolicy]):
    """Policies in files.

    Attributes:
        oversized: Keys of stored policies to which admission limits do not apply.
    """

    noun = "policy"
    kinds = KINDS
    oversized: Collection[str] = ()

    def parse(self, at: Field) -> tuple[str, ParsedPolicy]:
        """Read a policy."""
        policy = parse_edited(at, self.namespace, self.oversized)
        return policy.key, policy

    def is_foreign(self, kind: str) -> bool:
        """Return True if a kind resembles no policy kind. Skipping a typo would leave pods open."""
        word = kind[:MAX_TEXT_LENGTH].lower()
        # Many foreign kinds begin with Cluster, such as OpenShift's ClusterNetwork.
        is_similar = any(get_close_matches(word, [each.lower()], 1, 0.9 if each == KCNP else 0.65) for each in KINDS)
        return not is_similar and not kind.lower().endswith("networkpolicy")
