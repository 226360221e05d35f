"""Renders kustomizations without fetching anything, and without running a repository's programs.

Kustomize never sees the repository. This module follows all references itself, and writes a new
tree that has only generated file names and the fields that it knows to be harmless. Remote bases,
charts and plugins are not in that tree, and become findings.
"""

import json
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from cilia.manifests.documents import Field, Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.migration.fields import (
    child,
    is_object,
    list_at,
    mapping_at,
    source_of,
    text_at,
    values_at,
    with_metadata,
    with_value,
)
from cilia.migration.gitops.repository import MANIFEST_SUFFIXES, UNSEARCHED, NotRendered, Reader, join

MAX_LEVELS: Final = 2000
"""Maximum number of directories in one rendering, so that cycles of links end."""
_MAX_DEPTH: Final = 40
_NOT_APPLIED: Final = UNSEARCHED | {".circleci", ".github", ".gitlab-ci.yml", ".sops.yaml"}
_ORIGIN: Final = "migrate.cilia.io/origin"
_COPIED: Final = ("namespace", "namePrefix", "nameSuffix", "commonLabels", "labels", "commonAnnotations")
"""Fields that cannot name a file, a URL or a program."""
_PATCHES: Final = ("patchesStrategicMerge", "patches", "patchesJson6902")
_KNOWN: Final = frozenset(
    {
        *_COPIED,
        *_PATCHES,
        *("resources", "bases", "components", "configMapGenerator", "secretGenerator", "helmCharts"),
        *("configurations", "replacements", "apiVersion", "kind", "metadata", "images", "replicas"),
        *("generatorOptions", "helmGlobals", "sortOptions", "buildMetadata"),
    }
)
_SIMPLE: Final = frozenset({"kind", "resources", "components", "namespace", "configMapGenerator", "configurations"})
"""Fields whose effect is computed here, so that plain repositories need no program."""
_OF_CHART: Final = (
    ("ConfigMap", "cilium-config"),
    ("ConfigMap", "cilium-flowlog-config"),
    ("ConfigMap", "ip-masq-agent"),
    ("DaemonSet", "cilium"),
    ("Deployment", "cilium-operator"),
    ("Service", "cilium-ingress"),
)
"""The objects of Cilium's chart that configure the network."""
_KEY_RE: Final = re.compile(r"[\w.-]+")


@dataclass(slots=True)
class Rendering:
    """One run of Kustomize."""

    reader: Reader
    charts: list[Field] = field(default_factory=list)
    """The entries of ``helmCharts``."""
    patch_files: set[str] = field(default_factory=set)
    """Files that describe no installation by themselves: patches, and overridden values."""
    _generated: dict[str, set[str]] = field(default_factory=dict)
    _files: dict[str, str] = field(default_factory=dict)
    _origins: list[Field] = field(default_factory=list)
    _stack: list[str] = field(default_factory=list)
    _levels: int = 0
    _needs_program: bool = False

    def render(self, directory: str, overlay: Field, *, is_recursive: bool = True, is_dry: bool = False) -> list[Field]:
        """Return the objects of a directory. If Kustomize fails, they are unpatched.

        Args:
            overlay: A kustomization that Flux or Argo CD applies on top.
            is_dry: Only find the files, and apply no patches.
        """
        name, documents = self._add_level(overlay, directory, [*self._list_resources(directory, is_recursive)])
        if is_dry or not (self._needs_program and documents):
            return documents
        try:
            output = read_documents(self.reader.repository.disk.kustomize(self._files, name), directory)
        except (NotRendered, BadPolicy) as error:
            self.reader.fail(self.reader.repository.kustomization_in(directory) or directory, f"its patches: {error}")
            return documents
        return [*map(self._restore_origin, output)]

    def _list_resources(self, directory: str, is_recursive: bool) -> Iterator[str]:
        """Yield what Flux and Argo CD apply from a directory."""
        repository = self.reader.repository
        if repository.kustomization_in(directory):
            yield directory
        elif self._may_enter(directory):
            for name in (each for each in repository.disk.entries(directory) or () if each not in _NOT_APPLIED):
                if repository.disk.entries(path := join(directory, name)) is None:
                    yield from [path] if name.endswith(MANIFEST_SUFFIXES) else ()
                elif is_recursive:
                    yield from self._list_resources(path, is_recursive)

    def _may_enter(self, directory: str) -> bool:
        self._levels += 1
        if directory in self._stack or len(self._stack) > _MAX_DEPTH or self._levels > MAX_LEVELS:
            self.reader.fail(directory, "the directories include each other, or are too many")
            return False
        return True

    def _add_directory(self, directory: str) -> Iterator[tuple[str, list[Field]]]:
        directory = self.reader.repository.disk.follow(directory)  # its relative paths start at the target
        path = self.reader.repository.kustomization_in(directory)
        if path is None:
            self.reader.fail(directory, "a kustomization includes this directory, which has no kustomization.yaml")
        elif self._may_enter(directory):
            self._stack.append(directory)
            for at in self.reader.documents(path)[:1]:
                yield self._add_level(at, directory, self._paths(at, directory, "resources", "bases"))
            self._stack.pop()

    def _paths(self, at: Field, directory: str, *keys: str) -> list[str]:
        entries = (each for key in keys for each in list_at(at, key))
        return [*filter(None, (self.reader.resolve(each, text_at(each), directory) for each in entries))]

    def _add_level(self, at: Field, directory: str, paths: list[str]) -> tuple[str, list[Field]]:
        """Write the copy of a kustomization. Return its directory, and its unpatched objects."""
        name = f"level{self._levels}-{len(self._stack)}"
        self._check_fields(at)
        own, bases = list[Field](), list[tuple[str, list[Field]]]()
        for path in paths:
            if self.reader.repository.disk.entries(path) is None:
                own += (each for each in self.reader.documents(path) if text_at(each, "kind"))
            else:
                bases += self._add_directory(path)
        self.charts += list_at(at, "helmCharts")
        generated = [(each, generate_config_map(each, self.reader)) for each in list_at(at, "configMapGenerator")]
        copy: dict[str, object] = {
            **{key: child(at, key).value for key in _COPIED},
            "kind": "Component" if is_object(at, "Component") else "Kustomization",
            "resources": [*(f"../{each}" for each, _ in bases), *(self._add_object(name, each) for each in own)],
            "configMapGenerator": [self._add_generator(name, *each) for each in generated],
            "configurations": [
                self._add_file(name, self.reader.text(each, text_at(each)) or "")
                for each in list_at(at, "configurations")
            ],
        }
        components = [each for path in self._paths(at, directory, "components") for each in self._add_directory(path)]
        copy |= {"components": [f"../{each}" for each, _ in components], "replacements": [*self._read_replacements(at)]}
        copy |= {key: [*self._add_patches(name, at, key)] for key in _PATCHES}
        copy = {key: value for key, value in copy.items() if value or key == "resources"}
        self._needs_program |= not _SIMPLE.issuperset(copy) or (is_object(at, "Component") and "namespace" in copy)
        self._files[f"{name}/kustomization.yaml"] = _write(copy | {"generatorOptions": {"disableNameSuffixHash": True}})
        self._needs_program |= any(
            "config.kubernetes.io/local-config" in mapping_at(each, "metadata", "annotations") for each in own
        )
        found = [*own, *(each for _, some in bases + components for each in some), *(each for _, each in generated)]
        namespace = text_at(at, "namespace")
        return name, [in_namespace(each, namespace) for each in found] if namespace else found

    def _check_fields(self, at: Field) -> None:
        for key, each in mapping_at(at).items():
            if key not in _KNOWN and each.value:
                reason = f"the check does not apply {key}, and runs no plugins; check the rendered output"
                self.reader.fail(source_of(each), reason)
            elif key in (*_PATCHES, "resources", "components") and not isinstance(each.value, list | None):
                self.reader.fail(source_of(each), f"{key} must be a list")

    def _add_file(self, level: str, text: str) -> str:
        name = f"file{len(self._files)}.yaml"
        self._files[f"{level}/{name}"] = text
        return name

    def _mark(self, at: Field) -> dict[str, Value]:
        self._origins.append(at)
        return {_ORIGIN: str(len(self._origins) - 1)}

    def _add_object(self, level: str, at: Field) -> str:
        marked = with_metadata(at, annotations=values_at(at, "metadata", "annotations") | self._mark(at))
        body = values_at(marked)
        if is_object(at, "Secret"):  # its contents must not reach a temporary file or an error message
            body |= {key: dict.fromkeys(mapping_at(at, key), "") for key in ("data", "stringData")}
        return self._add_file(level, _write(body))

    def _add_generator(self, level: str, at: Field, config_map: Field) -> Value:
        data, earlier = mapping_at(config_map, "data"), self._generated.setdefault(text_at(at, "name"), set())
        if text_at(at, "behavior") not in ("", "create"):
            self._needs_program = True
            self.patch_files |= earlier
        earlier.update(find_generated_file(config_map, key, self.reader) for key in data)
        return {
            **{key: text_at(at, key) for key in ("name", "namespace", "behavior")},
            "files": [f"{key}={self._add_file(level, text_at(each))}" for key, each in data.items()],
            "options": {"annotations": self._mark(config_map), "labels": values_at(at, "options", "labels")},
        }

    def _add_patches(self, level: str, at: Field, key: str) -> Iterator[Value]:
        for entry in list_at(at, key):
            path, text = text_at(entry, "path") or text_at(entry), text_at(entry, "patch")
            if "\n" in path:
                path, text = "", path
            self.patch_files.add(join(os.path.dirname(at.document.source), path) if path else at.document.source)
            text = (self.reader.text(entry, path) or "") if path else self.reader.variables.substitute(text)
            try:
                patches = read_documents(text, "")
            except BadPolicy as error:
                self.reader.fail(source_of(entry), f"the patch {error.reason}")
                continue
            for patch in (each for each in patches if self._has_target(entry, each)):
                file = self._add_file(level, _write(patch.value))
                options = {name: child(entry, name).value for name in ("target", "options")}
                yield file if key == "patchesStrategicMerge" else {"path": file, **options}

    def _has_target(self, entry: Field, patch: Field) -> bool:
        """Return False for a patch of an object that comes from a chart or a remote base."""
        if (target := child(entry, "target")).value is not None:
            self._check_target(entry, text_at(target, "kind"), text_at(target, "name"))
            return True
        kind, name = text_at(patch, "kind"), text_at(patch, "metadata", "name")
        self._check_target(entry, kind, name)
        is_known = any(is_object(at, kind) and text_at(at, "metadata", "name") in name for at in self._origins)
        return is_known or not (self.charts or self.reader.unread or kind in ("CustomResourceDefinition", "Secret"))

    def _check_target(self, entry: Field, kind: str, name: str) -> None:
        has_cilium = any(text_at(each, "name") == "cilium" for each in self.charts)
        if has_cilium and any(_may_match(kind, one) and _may_match(name, other) for one, other in _OF_CHART):
            self.reader.fail(source_of(entry), "it changes the output of Cilium's chart; check the rendered output")

    def _read_replacements(self, at: Field) -> Iterator[Value]:
        for entry in list_at(at, "replacements"):
            found = [entry]
            if name := text_at(entry, "path"):
                documents = self.reader.documents(path) if (path := self.reader.resolve(entry, name)) else []
                found = [each for document in documents for each in list_at(document) or [document]]
            for each in found:
                for target in list_at(each, "targets"):
                    self._check_target(entry, text_at(target, "select", "kind"), text_at(target, "select", "name"))
                if text_at(each, "source", "kind") == "Secret":
                    self.reader.fail(source_of(entry), "the check reads no Secret; check the rendered output")
                else:
                    yield {
                        key: value
                        for key, value in values_at(each).items()
                        if key in ("source", "sourceValue", "targets")
                    }

    def _restore_origin(self, at: Field) -> Field:
        annotations = values_at(at, "metadata", "annotations")
        number = str(annotations.pop(_ORIGIN, ""))
        at.document.places = {"": (0, 0)}  # the user never sees the output's lines
        origin = self._origins[int(number)] if number.isdecimal() and int(number) < len(self._origins) else at
        return with_value(origin, with_metadata(at, annotations=annotations).value)


def in_namespace(at: Field, namespace: str) -> Field:
    """Return an object as Kustomize's field ``namespace`` changes it."""
    return with_metadata(at, **{"name" if is_object(at, "Namespace") else "namespace": namespace})


def _write(value: Value | Mapping[str, object]) -> str:
    return json.dumps(value, ensure_ascii=False)


def _may_match(pattern: str, text: str) -> bool:
    """Return False only if a target's name certainly differs. It may be a regular expression."""
    return pattern == text or not re.fullmatch(r"[\w-]+", pattern)


# Builds the ConfigMaps and Secrets that a kustomization generates.


def generate_config_map(at: Field, reader: Reader) -> Field:
    """Return the ConfigMap of an entry of ``configMapGenerator``, without a hash in its name."""
    data: dict[str, Value] = {}
    for each in filter(text_at, (*list_at(at, "envs"), child(at, "env"))):
        lines = map(str.lstrip, (reader.text(each, text_at(each)) or "").splitlines())
        data |= (line.partition("=")[::2] for line in lines if line and not line.startswith("#"))
    for each in list_at(at, "literals"):
        key, _, value = text_at(each).partition("=")
        data[key] = value[1:-1] if value[:1] + value[-1:] in ('""', "''") else value
    for each in list_at(at, "files"):
        key, _, path = text_at(each).rpartition("=")
        if (text := reader.text(each, path)) is not None:
            data[key or os.path.basename(path)] = text
    for key in [each for each in data if not _KEY_RE.fullmatch(each)]:
        reader.fail(source_of(at), "a key of the ConfigMap has characters other than letters, digits and -._")
        del data[key]
    metadata: dict[str, Value] = {key: text_at(at, key) for key in ("name", "namespace")}
    return with_value(at, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})


def find_generated_file(config_map: Field, key: str, reader: Reader) -> str:
    """Return the file from which a ConfigMap's key is generated, or the empty string."""
    source = config_map.document.source
    documents = reader.documents(source) if config_map.path.startswith("configMapGenerator[") else []
    for entry in (
        each for at in documents for each in list_at(at, "configMapGenerator") if each.path == config_map.path
    ):
        for name, _, path in (text_at(each).rpartition("=") for each in list_at(entry, "files")):
            if (name or os.path.basename(path)) == key:
                return join(os.path.dirname(source), path)
    return ""
