"""Parses the files of a GitOps repository, most of which have nothing to do with Cilium."""

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Field
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.migration.fields import is_object, list_at, mapping_at, source_of, text_at
from cilia.migration.variables import Variables, describe_unresolved
from cilia.runtime.errors import BadInput, Failure

MANIFEST_SUFFIXES: Final = (".yaml", ".yml", ".json")
KUSTOMIZATION_NAMES: Final = ("kustomization.yaml", "kustomization.yml", "Kustomization")
RELEVANT_RE: Final = re.compile(
    r"""(?i:cilium)|NetworkPolicy|kubeProxyReplacement|gateway\.networking|kind"?: *["']?(Service|Ingress|ENC)\b"""
)
UNSEARCHED: Final = frozenset(
    {".cache", ".direnv", ".git", ".mypy_cache", ".terraform", ".tox", ".venv", "node_modules"}
)
"""Directories in which tools keep downloads and their own state."""
_REMOTE_RE: Final = re.compile(r"://|^git@|^github\.com[/:]|\?ref=")


class NotRendered(Failure):
    """Kustomize is missing, or has failed."""


class Disk(Protocol):
    """The I/O that reading a repository needs."""

    def read(self, path: str) -> str:
        """Return the text of a regular file, or raise :class:`BadInput`."""

    def entries(self, path: str) -> Sequence[str] | None:
        """Return the sorted names in a directory, or None if the path is not a directory."""

    def follow(self, path: str) -> str:
        """Return the target of a symbolic link, or any other path itself."""

    def locate(self, path: str, origin: str) -> str | None:
        """Find a path that starts at the root of the repository that has the file ``origin``."""

    def kustomize(self, files: Mapping[str, str], directory: str) -> str:
        """Build a directory of a tree that has only these files, or raise :class:`NotRendered`."""


@dataclass(slots=True)
class Repository:
    """The given files, and those that they refer to. Each text is parsed once."""

    disk: Disk
    texts: dict[str, str]
    _parsed: dict[tuple[str, str], list[Field]] = field(default_factory=dict)

    def text(self, path: str) -> str:
        """Return the text of a file.

        Raises:
            BadInput: It cannot be read.
        """
        if path not in self.texts:
            self.texts[path] = self.disk.read(path)
        return self.texts[path]

    def parse(self, path: str, variables: Variables) -> list[Field]:
        """Return the documents of a file, without schemas.

        Raises:
            BadInput, BadPolicy: It cannot be read, or is not valid YAML.
        """
        text = variables.substitute(self.text(path))
        if (path, text) not in self._parsed:
            found = (each for at in read_documents(text, path) for each in unpack_list(at))
            self._parsed[path, text] = [at for at in found if not _is_schema(at)]
        return self._parsed[path, text]

    def kustomization_in(self, directory: str) -> str | None:
        """Return the path of a directory's kustomization file."""
        names = self.disk.entries(directory) or ()
        return next((join(directory, name) for name in KUSTOMIZATION_NAMES if name in names), None)


@dataclass(slots=True)
class Reader:
    """Reads files with some variables, and records which files it has read, and which it cannot."""

    repository: Repository
    variables: Variables
    used: set[str] = field(default_factory=set)
    unread: list[MigrationFinding] = field(default_factory=list)

    def documents(self, path: str) -> list[Field]:
        """Return the documents of a file, or record why it has none."""
        self.used.add(path)
        try:
            found = self.repository.parse(path, self.variables)
        except BadInput as error:
            self.fail(path, str(error))
        except BadPolicy as error:
            line = "".join(self.repository.text(path).splitlines()[error.line - 1 : error.line])
            reason = describe_unresolved(line) or ": ".join(filter(None, (error.path, error.reason)))
            self.fail(f"{path}:{error.line}", reason)
        else:
            for at in found:
                advice = describe_unresolved([text_at(at, "kind"), text_at(at, "apiVersion")])
                if advice and mapping_at(at).keys() & {"spec", "specs", "items"}:
                    self.fail(source_of(at), advice)
            return found
        return []

    def text(self, at: Field, name: str) -> str | None:
        """Return the text of a file that a field names, or record why it has none."""
        if path := self.resolve(at, name):
            self.used.add(path)
            try:
                return self.variables.substitute(self.repository.text(path))
            except BadInput as error:
                self.fail(source_of(at), str(error))
        return None

    def resolve(self, at: Field, name: str, directory: str | None = None) -> str | None:
        """Return a local path that a field names, by default relative to the field's file."""
        if _REMOTE_RE.search(name):
            shown = re.sub(r"//[^/]*@|\?.*", lambda found: "//" if found[0][0] == "/" else "", name)  # credentials
            self.fail(source_of(at), f"{shown} is remote, and the check fetches nothing; check the rendered output")
        elif not name or "\0" in name or os.path.isabs(name):
            self.fail(source_of(at), f"{at.path} must be a relative path")
        else:
            return join(os.path.dirname(at.document.source) if directory is None else directory, name)
        return None

    def fail(self, source: str, reason: str) -> None:
        """Record that some input is not checked."""
        self.unread.append(MigrationFinding(Support.UNKNOWN, "file", f"not checked: {reason}", source))


def join(directory: str, name: str) -> str:
    """Return a normalised path, so that each file has one name."""
    path = os.path.join(directory, name) or "."
    return os.path.normpath(path) if os.path.isabs(path) else os.path.relpath(path)


def unpack_list(at: Field) -> list[Field]:
    """Return the items of a List, or any other document itself."""
    is_list = text_at(at, "kind").endswith("List") and "items" in mapping_at(at)
    return list_at(at, "items") if is_list else [at]


def _is_schema(at: Field) -> bool:
    is_json_schema = "json-schema.org" in text_at(at, "$schema") or text_at(at, "type") == "object"
    return (
        is_json_schema
        or is_object(at, "CustomResourceDefinition")
        or ".schema." in os.path.basename(at.document.source)
    )
