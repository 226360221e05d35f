"""Finds the Cilium installations in a GitOps repository, and merges each one's Helm values."""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Final

from cilia.migration.fields import child, list_at, mapping_at, source_of, text_at
from cilia.migration.repository import Repository
from cilia.migration.values.given import Installation
from cilia.policy.errors import BadPolicy
from cilia.policy.language.documents import Field
from cilia.policy.language.texts import read_documents

_CHART: Final = re.compile(r"(.*/)?cilium(-[0-9].*\.tgz)?/?")
_CILIUM_ONLY_KEYS: Final = frozenset(
    {
        "autoDirectNodeRoutes",
        "bgpControlPlane",
        "hubble",
        "ipv4NativeRoutingCIDR",
        "k8sServiceHost",
        "kubeProxyReplacement",
        "l2announcements",
        "rollOutCiliumPods",
        "routingMode",
        "tunnelProtocol",
    }
)
"""Keys that identify a file as values of Cilium's chart."""
_VALUES_FILE: Final = re.compile(r"(^|[/\\])(cilium[/\\]([^/\\]+[/\\])?[^/\\]*values|cilium.values|values.cilium)")


def find_installations(repository: Repository) -> list[Installation]:
    """Return the declared installations, and one for each file of values that none of them uses."""
    finder = _Finder(repository)
    found = [each for at in repository.documents for each in finder.declared_by(at)]
    for path, documents in repository.files.items():
        plain = [at for at in documents if mapping_at(at) and not text_at(at, "kind")]
        layers = [child(at, "cilium") if mapping_at(at, "cilium") else at for at in plain]  # a wrapper chart
        is_values = _VALUES_FILE.search(path) or any(_CILIUM_ONLY_KEYS & mapping_at(at).keys() for at in layers)
        if layers and is_values and path not in finder.used:
            found.append(Installation(path))
            for at in layers:
                found[-1].add(at)
    return found


@dataclass(slots=True)
class _Finder:
    """Reads the objects with which Flux, Argo CD, Kustomize, k3s and RKE2 install a chart."""

    repository: Repository
    used: set[str] = field(default_factory=set)
    """Files from which an installation takes values."""

    def declared_by(self, at: Field) -> Iterator[Installation]:
        kind, name, spec = text_at(at, "kind"), text_at(at, "metadata", "name"), child(at, "spec")
        if kind == "HelmRelease" and _CHART.fullmatch(self._flux_chart(spec)):
            yield self._read_flux(spec)
        elif kind in ("Application", "ApplicationSet"):
            spec = spec if kind == "Application" else child(spec, "template", "spec")
            for source in (child(spec, "source"), *list_at(spec, "sources")):
                if _CHART.fullmatch(text_at(source, "chart") or text_at(source, "repoURL").partition("oci://")[2]):
                    yield self._read_argo(child(source, "helm"))
        elif (kind, name) == ("HelmChartConfig", "rke2-cilium") or (
            kind == "HelmChart" and _CHART.fullmatch(text_at(spec, "chart")) and "cattle" in text_at(at, "apiVersion")
        ):
            found = Installation(source_of(spec))
            _add_text(found, child(spec, "valuesContent"))
            found.add(child(spec, "set"))
            yield found
        elif (kind, name) == ("ConfigMap", "cilium-config") and text_at(at, "data", "ipam"):
            found = Installation(source_of(at))
            found.add(child(at, "data"), "extraConfig")
            yield found
        yield from (self._kustomize(each) for each in list_at(at, "helmCharts") if text_at(each, "name") == "cilium")

    def _flux_chart(self, spec: Field) -> str:
        name = text_at(spec, "chartRef", "name")
        sources = self._find_named("OCIRepository", name, spec) if name else []
        return text_at(sources[0], "spec", "url") if sources else name or text_at(spec, "chart", "spec", "chart")

    def _read_flux(self, spec: Field) -> Installation:
        found = Installation(source_of(spec))
        for ref in list_at(spec, "valuesFrom"):
            kind, name, key = text_at(ref, "kind"), text_at(ref, "name"), text_at(ref, "valuesKey") or "values.yaml"
            stored = [child(at, "data", key) for at in self._find_named("ConfigMap", name, ref)]
            generated = _nearest_first([*self._generated_files(name, key)], ref)
            if kind != "ConfigMap" or text_at(ref, "targetPath"):
                found.mark_unreadable(ref, f"the migration check does not read {key} of the {kind} {name}")
            elif generated:
                self._add_file(found, generated[0], _sibling(generated[0], text_at(generated[0]).rpartition("=")[2]))
            elif stored and stored[0].value is not None:
                _add_text(found, stored[0])
            else:
                found.mark_unreadable(ref, f"{key} of the ConfigMap {name} is not among the files")
        found.add(child(spec, "values"))
        return found

    def _read_argo(self, helm: Field) -> Installation:
        found = Installation(source_of(helm))
        for at in list_at(helm, "valueFiles"):
            path = os.path.normpath(re.sub(r"^\$\w+/", "", text_at(at)))  # from the root of a repository
            matches = [each for each in self.repository.files if f"{os.sep}{each}".endswith(f"{os.sep}{path}")]
            self._add_file(found, at, min(matches, key=len, default=path))
        if mapping_at(helm, "valuesObject"):
            found.add(child(helm, "valuesObject"))
        else:
            _add_text(found, child(helm, "values"))
        for at in list_at(helm, "parameters"):
            found.add(child(at, "value"), text_at(at, "name"))
        return found

    def _kustomize(self, chart: Field) -> Installation:
        found = Installation(source_of(chart))
        if path := text_at(chart, "valuesFile"):
            self._add_file(found, chart, _sibling(chart, path))
        found.add(child(chart, "valuesInline"))
        for at in list_at(chart, "additionalValuesFiles"):
            self._add_file(found, at, _sibling(at, text_at(at)))
        if text_at(chart, "valuesMerge") not in ("", "override"):
            found.mark_unreadable(chart, "the migration check supports only 'valuesMerge: override'")
        return found

    def _find_named(self, kind: str, name: str, origin: Field) -> list[Field]:
        of_kind = (
            at for at in self.repository.documents if isinstance(at.value, dict) and at.value.get("kind") == kind
        )
        return _nearest_first([at for at in of_kind if text_at(at, "metadata", "name") == name], origin)

    def _generated_files(self, name: str, key: str) -> Iterator[Field]:
        """Yield the entries, as ``[key=]path``, from which Kustomize fills a ConfigMap's key."""
        for at in self.repository.documents:
            for generator in list_at(at, "configMapGenerator"):
                files = list_at(generator, "files") if text_at(generator, "name") == name else []
                yield from (each for each in files if os.path.basename(text_at(each).partition("=")[0]) == key)

    def _add_file(self, found: Installation, origin: Field, path: str) -> None:
        self.used.add(path)
        if path not in self.repository.files:
            found.mark_unreadable(origin, f"{path} is not among the readable files")
        for at in self.repository.files.get(path, ()):
            found.add(at)


def _sibling(at: Field, path: str) -> str:
    return os.path.normpath(os.path.join(os.path.dirname(at.document.source), path))


def _nearest_first(candidates: list[Field], origin: Field) -> list[Field]:
    """Sort by distance in the directory tree, because each cluster has objects of the same name."""
    parents = set(PurePath(origin.document.source).parents)
    return sorted(candidates, key=lambda at: -len(parents.intersection(PurePath(at.document.source).parents)))


def _add_text(found: Installation, at: Field) -> None:
    """Add values that are YAML inside a string."""
    if not isinstance(at.value, str):
        found.add(at)
        return
    try:
        for inner in read_documents(at.value, source_of(at)):
            inner.document.places = {"": (0, 0)}  # its lines are not the file's
            found.add(inner)
    except BadPolicy as error:
        found.mark_unreadable(at, f"{at.path} {error.reason}")
