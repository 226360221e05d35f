"""Manifests: files of objects as people keep them, read to the end whatever is wrong with some.

Beside policies they may hold Deployments and the like, which are set aside.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from cilia.contracts.names import suggest
from cilia.policy.errors import BadPolicy
from cilia.policy.language.documents import Field
from cilia.policy.language.objects import list_objects
from cilia.policy.language.parse import KINDS, ParsedPolicy, parse_object
from cilia.policy.language.texts import read_documents


@dataclass(slots=True)
class Manifests:
    """Policies of the files that were read, and what else was found there.

    Attributes:
        namespace: Namespace of objects that name none.
        strict: Objects of foreign kinds are errors.
        policies: By key; to be used only if there are no ``errors``.
        skipped: Objects of foreign kinds, as ``file:line:column: kind``.
    """

    namespace: str = "default"
    allow_unenforced: bool = False
    strict: bool = False
    policies: dict[str, ParsedPolicy] = field(default_factory=dict)
    errors: list[BadPolicy] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    _sources: dict[str, str] = field(default_factory=dict)

    def read(self, source: str, text: str) -> None:
        """Read one more file."""
        with self._noting_errors():
            for document in read_documents(text, source):
                document.document.allow_unenforced = self.allow_unenforced
                with self._noting_errors():
                    for at in _objects(document):
                        with self._noting_errors():
                            self._read_object(at)

    def _read_object(self, at: Field) -> None:
        kind, source = at.mapping().require("kind"), at.document.source
        if not self.strict and _is_foreign(kind.text()):
            line, column = at.document.place(kind.path)
            self.skipped.append(f"{source}:{line}:{column}: {kind.text()}")
            return
        policy = parse_object(at, self.namespace, "")
        if policy.key in self.policies:
            name = at.mapping().require("metadata").mapping().require("name")
            name.refuse(f"comes twice: it is in {self._sources[policy.key]} already")
        self.policies[policy.key], self._sources[policy.key] = policy, source

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except BadPolicy as error:
            self.errors += sorted((error, *error.others), key=lambda each: (each.line, each.column))


def _objects(document: Field) -> Iterable[Field]:
    """Return the objects of a document, which may be what ``cilia policy list -o yaml`` printed."""
    if isinstance(document.value, list):
        return [item.mapping().get("document") or item for item in document.items()]
    return list_objects(document, KINDS)


def _is_foreign(kind: str) -> bool:
    """Tell whether a kind is nothing like ours: to skip a misspelt policy would leave pods open."""
    return not suggest(kind, KINDS) and not kind.lower().endswith("networkpolicy")
