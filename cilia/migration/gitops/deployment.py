"""Follows Flux Kustomizations and Argo CD Applications to all objects that they apply."""

import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from cilia.manifests.documents import Document, Field
from cilia.migration.fields import (
    child,
    is_object,
    list_at,
    mapping_at,
    source_of,
    subject_of,
    text_at,
    values_at,
    walk,
    with_metadata,
    with_value,
)
from cilia.migration.gitops.kustomize import Rendering, in_namespace
from cilia.migration.gitops.repository import KUSTOMIZATION_NAMES, Reader
from cilia.migration.variables import Variables, describe_unresolved, variables_of

MAX_LINKS: Final = 5000
"""Maximum number of Kustomizations and Applications below one entry point."""
_OVERLAY: Final = ("patches", "patchesStrategicMerge", "components", "namePrefix", "nameSuffix", "patchesJson6902")
_OWN_CLUSTER: Final = ("https://kubernetes.default.svc", "in-cluster")


def is_flux(at: Field) -> bool:
    """Return True for a Flux Kustomization, as opposed to Kustomize's own file."""
    return is_object(at, "Kustomization") and bool(mapping_at(at, "spec"))


def argo_spec(at: Field) -> Field:
    """Return the spec of an Application, or that of the Applications of an ApplicationSet."""
    return child(at, "spec", "template", "spec") if is_object(at, "ApplicationSet") else child(at, "spec")


def argo_sources(at: Field) -> list[Field]:
    """Return the sources of an Application or ApplicationSet, and none for any other document."""
    if not (is_object(at, "Application") or is_object(at, "ApplicationSet")):
        return []
    return list_at(argo_spec(at), "sources") or [*filter(mapping_at, [child(argo_spec(at), "source")])]


def is_link(at: Field) -> bool:
    """Return True for an object that makes Flux or Argo CD apply further objects."""
    return is_flux(at) or bool(argo_sources(at))


@dataclass(slots=True)
class Deployment:
    """Everything that one entry point applies."""

    name: str
    reader: Reader
    given: Mapping[str, str]
    """The user's variables, which override all others."""
    all_documents: Sequence[Field]
    """Where to look for variables that the entry point does not apply itself."""
    is_dry: bool = False
    objects: dict[str, dict[tuple[str, str], Field]] = field(default_factory=dict)
    """The objects for each destination, by source and name. The own cluster has an empty name."""
    patch_files: set[str] = field(default_factory=set)
    _waiting: list[tuple[str, Field]] = field(default_factory=list)
    _followed: set[str] = field(default_factory=set)
    _remote: str = ""

    @property
    def has_links(self) -> bool:
        """Whether Flux or Argo CD applies a part of it."""
        return bool(self._followed)

    def expand(self, paths: Sequence[str]) -> None:
        """Add some files, and all that they refer to."""
        for path in paths:
            if os.path.basename(path) in KUSTOMIZATION_NAMES and not any(map(is_flux, self.reader.documents(path))):
                self._add("", self._render(self.reader, os.path.dirname(path) or ".", Field(Document(path), "", {})))
            else:
                self._add("", self.reader.documents(path))
        while self._waiting and len(self._followed) <= MAX_LINKS:
            # One Kustomization may apply the ConfigMap with another's variables.
            ready = (i for i, (_, at) in enumerate(self._waiting) if variables_of(at, self._applied()).is_complete)
            destination, at = self._waiting.pop(0 if self.is_dry else next(ready, 0))
            self.patch_files.add(at.document.source)
            self._add(destination, self._follow_flux(at) if is_flux(at) else [*self._follow_argo(at)])
        if self._waiting:
            self.reader.fail(self.name, f"it has more than {MAX_LINKS:,} Kustomizations and Applications")

    def _applied(self) -> list[Field]:
        return [at for at in self.objects.get("", {}).values() if text_at(at, "kind") in ("ConfigMap", "Secret")]

    def _add(self, destination: str, documents: Sequence[Field]) -> None:
        for at in documents:
            target = _destination_of(at) or destination
            self.objects.setdefault(target, {})[f"{source_of(at)} {at.path}", subject_of(at)] = at
            if (
                is_link(at)
                and (key := json.dumps([subject_of(at), child(at, "spec").value], sort_keys=True)) not in self._followed
            ):
                self._followed.add(key)
                self._waiting.append((target, at))

    def _render(self, reader: Reader, directory: str, overlay: Field, *, is_recursive: bool = True) -> list[Field]:
        rendering = Rendering(reader)
        documents = rendering.render(directory, overlay, is_recursive=is_recursive, is_dry=self.is_dry)
        self.patch_files |= rendering.patch_files
        return documents + rendering.charts

    def _follow_flux(self, at: Field) -> list[Field]:
        spec = child(at, "spec")
        overlay = {key: child(spec, key).value for key in _OVERLAY}
        remote, path = text_at(spec, "sourceRef", "name"), text_at(spec, "path")
        if not (path or any(overlay.values())) and remote == "flux-system":
            return []  # it applies all files as they are, and they are checked anyway
        overlay["namespace"] = text_at(spec, "targetNamespace")
        variables = Variables(is_complete=False)
        if mapping_at(spec, "postBuild") and not (variables := variables_of(at, self._applied())).is_complete:
            variables = variables_of(at, self.all_documents)
        reader = replace(self.reader, variables=variables.overridden(self.given))
        is_foreign_root = os.path.normpath(path) == "." and remote not in ("flux-system", self._remote)
        directory = self._locate(spec, remote, is_foreign=is_foreign_root)
        found = self._render(reader, directory, with_value(spec, overlay)) if directory else []
        return [_with_common_metadata(each, child(spec, "commonMetadata")) for each in found]

    def _follow_argo(self, at: Field) -> Iterator[Field]:
        if text_at(at, "spec", "templatePatch") or any(
            key == "template" for key, _ in walk(child(at, "spec", "generators"))
        ):
            self.reader.fail(source_of(at), "it overrides its own template; check the cluster")
        namespace = text_at(argo_spec(at), "destination", "namespace")
        for source in argo_sources(at):
            options = child(source, "kustomize")
            if child(source, "plugin").value is not None:
                self.reader.fail(source_of(source), "the check runs no plugins of Argo CD; check the rendered output")
            if describe_unresolved([text_at(source, "path"), text_at(source, "chart")]):
                # The directories that it generates are checked as entry points of their own.
                if options.value or mapping_at(source, "helm") or text_at(source, "chart"):
                    self.reader.fail(source_of(source), "the options of generated Applications; check the cluster")
                elif not self._generates_local_paths(at, source):
                    self.reader.fail(source_of(source), "its Applications are not among the files; check the cluster")
                continue
            remote = "/".join(
                re.split("[/:]", text_at(source, "repoURL").lower().rstrip("/").removesuffix(".git"))[-2:]
            )
            if text_at(source, "path") and not text_at(source, "chart") and (directory := self._locate(source, remote)):
                for each in self._render_argo(source, directory):
                    has_own = text_at(each, "metadata", "namespace") or is_object(each, "Namespace")
                    yield each if has_own or not namespace else in_namespace(each, namespace)

    def _generates_local_paths(self, at: Field, source: Field) -> bool:
        """Return True if the fixed start of each path of an ApplicationSet is in this checkout."""
        entries = (source, *(each for _, each in walk(child(at, "spec", "generators"))))
        paths = (text_at(each, "path") for each in entries if not child(each, "exclude").value)
        starts = filter(None, (re.sub(r"[^/]*[*?{\[].*", "", path) for path in paths))
        is_present = all(self.reader.repository.disk.locate(each, at.document.source) for each in starts)
        return is_present and not describe_unresolved(text_at(source, "repoURL"))

    def _render_argo(self, source: Field, directory: str) -> list[Field]:
        names, options = self.reader.repository.disk.entries(directory) or (), child(source, "kustomize")
        for name in (each for each in names if each.startswith(".argocd-source") or each.endswith(".jsonnet")):
            self.reader.fail(os.path.join(directory, name), "only Argo CD can evaluate it; check the cluster")
        if "Chart.yaml" in names:
            return []
        overlay = {
            key: child(options, key).value for key in (*_OVERLAY, "namespace", "commonLabels", "commonAnnotations")
        }
        is_recursive = child(source, "directory", "recurse").value is True
        return self._render(self.reader, directory, with_value(options, overlay), is_recursive=is_recursive)

    def _locate(self, at: Field, remote: str, *, is_foreign: bool = False) -> str | None:
        """Find a source's ``path``. The first source whose path exists counts as this checkout."""
        disk, path = self.reader.repository.disk, text_at(at, "path") or "."
        directory = None if is_foreign or self._remote not in ("", remote) else disk.locate(path, at.document.source)
        if directory is None or disk.entries(directory) is None:
            self.reader.fail(
                source_of(at), describe_unresolved(path) or f"{path} of {remote or 'its source'} is not among the files"
            )
            return None
        self._remote = remote
        return directory


def _destination_of(at: Field) -> str:
    target = child(argo_spec(at), "destination")
    name = (text_at(target, "name") or text_at(target, "server")) if argo_sources(at) else ""
    return "" if name in _OWN_CLUSTER else name or text_at(at, "spec", "kubeConfig", "secretRef", "name")


def _with_common_metadata(at: Field, common: Field) -> Field:
    keys = (key for key in ("labels", "annotations") if mapping_at(common, key))
    return with_metadata(at, **{key: values_at(at, "metadata", key) | values_at(common, key) for key in keys})
