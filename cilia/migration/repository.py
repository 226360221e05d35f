"""Parses the files of a GitOps repository, most of which have nothing to do with Cilium."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.migration import MigrationFinding, Support
from cilia.migration.fields import list_at, mapping_at, text_at
from cilia.migration.variables import describe_unresolved, find_variables, substitute
from cilia.policy.errors import BadPolicy
from cilia.policy.language.documents import Field
from cilia.policy.language.texts import read_documents

_RELEVANT_RE: Final = re.compile(r"(?i:cilium)|NetworkPolicy|kubeProxyReplacement|kind: *Service\b")


@dataclass(slots=True)
class Repository:
    """The documents of each readable file, and the error of each other file."""

    files: dict[str, list[Field]] = field(default_factory=dict)
    errors: dict[str, BadPolicy] = field(default_factory=dict)

    @property
    def documents(self) -> list[Field]:
        """All documents."""
        return [at for documents in self.files.values() for at in documents]

    def read(self, path: str, text: str) -> None:
        """Add or replace a file."""
        self.files.pop(path, None)
        self.errors.pop(path, None)
        try:
            self.files[path] = [each for at in read_documents(text, path) for each in _unpack_list(at)]
        except BadPolicy as error:
            self.errors[path] = error


def read_repository(texts: Mapping[str, str], variables: Mapping[str, str]) -> Repository:
    """Parse files. The given variables override those that the repository defines."""
    repository = Repository()
    for path, text in texts.items():
        repository.read(path, text)
    known = {**find_variables(repository.documents), **variables}
    for path, text in texts.items():
        if (changed := substitute(text, known)) != text:
            repository.read(path, changed)
    return repository


def check_unreadable(repository: Repository, texts: Mapping[str, str]) -> Iterator[MigrationFinding]:
    """Yield a finding for each unreadable file that may concern the network."""
    for path, error in repository.errors.items():
        if _RELEVANT_RE.search(f"{path} {texts[path]}"):
            line = "".join(texts[path].splitlines()[error.line - 1 : error.line])
            reason = describe_unresolved(line) or ": ".join(filter(None, (error.path, error.reason)))
            yield MigrationFinding(Support.UNKNOWN, "file", f"not checked: {reason}", f"{path}:{error.line}")


def _unpack_list(at: Field) -> list[Field]:
    is_list = text_at(at, "kind").endswith("List") and "items" in mapping_at(at)
    return list_at(at, "items") if is_list else [at]
