"""Reads the objects with which a tool installs Cilium's chart, and merges their Helm values."""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Final

from cilia.contracts.names import is_label
from cilia.manifests.documents import Field, Value
from cilia.migration.fields import child, is_object, list_at, mapping_at, source_of, text_at, with_value
from cilia.migration.gitops.deployment import argo_sources, argo_spec
from cilia.migration.gitops.kustomize import find_generated_file
from cilia.migration.gitops.repository import Reader, join
from cilia.migration.values.flags import HELM_KEYS
from cilia.migration.values.given import Installation
from cilia.migration.values.rendered import read_rendered

_CHART: Final = re.compile(r"(.*/)?cilium(-[0-9].*\.tgz|[:@].*)?/?")
_RKE2_DEFAULTS: Final[Value] = {"ipam": {"mode": "kubernetes"}, "hubble": {"enabled": False}}
_RKE2_NETWORK: Final = "10.42.0.0/16"
_HELMFILE_UNREAD: Final = (
    *("secrets", "inherit", "valuesTemplate", "setTemplate", "postRenderer"),
    *("jsonPatches", "strategicMergePatches", "transformers"),
)


@dataclass(slots=True)
class Finder:
    """Knows Flux, Argo CD, Kustomize, helmfile, k3s and RKE2."""

    reader: Reader
    documents: Sequence[Field]
    """The objects that are applied together."""
    others: Sequence[Field]
    """Where to look for a referenced object that is not among ``documents``."""
    other_charts: dict[str, str] = field(default_factory=dict)
    """The other charts that the documents install, each with its source."""

    def find(self) -> Iterator[Installation]:
        """Yield the installations that the documents declare."""
        for at in self.documents:
            for found in self._declared_by(at):
                found.files.add(at.document.source)
                chosen = text_at(at, "spec", "targetNamespace") or text_at(argo_spec(at), "destination", "namespace")
                chosen = chosen or text_at(at, "namespace") or text_at(at, "metadata", "namespace")
                found.namespace = chosen if is_label(chosen) else found.namespace
                yield found

    def _declared_by(self, at: Field) -> Iterator[Installation]:
        spec = child(at, "spec")
        if is_object(at, "HelmRelease") and self._is_cilium(at, self._flux_chart(at)):
            yield self._read_flux(at)
        elif is_object(at, "HelmChartConfig", "rke2-cilium") or (
            is_object(at, "HelmChart")
            and "cattle" in text_at(at, "apiVersion")
            and self._is_cilium(at, text_at(spec, "chart"))
        ):
            yield self._read_k3s(at)
        elif is_object(at, "ConfigMap", "cilium-config") and text_at(at, "data", "ipam"):
            directory = os.path.dirname(at.document.source)
            beside = (each for each in self.others if os.path.dirname(each.document.source) == directory)
            yield read_rendered(source_of(at), at, [*self.documents, *beside])
        elif is_object(at, "ConfigMap", "cilium-config"):
            if any(key in HELM_KEYS or key.startswith("enable-") for key in mapping_at(at, "data")):
                self.reader.fail(source_of(at), "it changes the output of Cilium's chart; check the cluster")
        elif at.path.startswith("helmCharts[") and self._is_cilium(at, text_at(at, "name")):
            yield self._read_kustomize(at)
        for source in argo_sources(at):
            yield from self._read_argo(source)
        for release in list_at(at, "releases"):
            if child(release, "installed").value is not False and self._is_cilium(release, text_at(release, "chart")):
                yield self._read_helmfile(release)

    def _is_cilium(self, at: Field, chart: str) -> bool:
        if chart and not _CHART.fullmatch(chart):
            self.other_charts.setdefault(PurePath(chart).name, source_of(at))
            return False
        return bool(chart)

    def _flux_chart(self, at: Field) -> str:
        kind, name = (text_at(at, "spec", "chartRef", key) for key in ("kind", "name"))
        if name and (source := self._find_named(kind or "OCIRepository", name, at)):
            return text_at(source, "spec", "url") or text_at(source, "spec", "chart")
        return name or text_at(at, "spec", "chart", "spec", "chart")

    def _read_flux(self, at: Field) -> Installation:
        spec = child(at, "spec")
        found = Installation(source_of(spec))
        _refuse(found, spec, "postRenderers")
        _refuse(found, child(spec, "chart", "spec"), "valuesFile", "valuesFiles")
        if text_at(spec, "chart", "spec", "sourceRef", "kind") in ("GitRepository", "Bucket"):
            found.mark_unreadable(spec, "the chart is not from a Helm repository, so it may have other defaults")
        for ref in list_at(spec, "valuesFrom"):
            kind, name, key = text_at(ref, "kind"), text_at(ref, "name"), text_at(ref, "valuesKey") or "values.yaml"
            stored = self._find_named(kind, name, at)
            if kind != "ConfigMap" or text_at(ref, "targetPath"):
                found.mark_unreadable(ref, f"the migration check does not read {key} of the {kind} {name}")
            elif stored and (text := child(stored, "data", key)).value is not None:
                found.add_layer(text, file=find_generated_file(stored, key, self.reader))
            else:
                found.mark_unreadable(ref, f"{key} of the ConfigMap {name} is not among the files")
        found.add_layer(child(spec, "values"))
        return found

    def _read_k3s(self, at: Field) -> Installation:
        found, layers = Installation(source_of(child(at, "spec"))), [at]
        if is_object(at, "HelmChartConfig"):
            found.usual_network = _RKE2_NETWORK
            found.add(with_value(at, _RKE2_DEFAULTS))
        elif config := self._find_named("HelmChartConfig", text_at(at, "metadata", "name"), at):
            layers.append(config)
        for spec in (child(each, "spec") for each in layers):
            _refuse(found, spec, "valuesSecrets", "chartContent")
            found.add_layer(child(spec, "valuesContent"))
            found.add_layer(child(spec, "values"))
        found.add(child(at, "spec", "set"))
        return found

    def _read_argo(self, source: Field) -> Iterator[Installation]:
        helm, disk, origin = child(source, "helm"), self.reader.repository.disk, source.document.source
        found, key = Installation(source_of(helm)), ""
        directory = disk.locate(text_at(source, "path"), origin) if text_at(source, "path") else None
        if directory and "Chart.yaml" in (disk.entries(directory) or ()):
            if (wrapped := self._key_in_chart(found, join(directory, "Chart.yaml"))) is None:
                return
            key = wrapped
            if "values.yaml" in (disk.entries(directory) or ()):
                self._add_file(found, helm, join(directory, "values.yaml"), key)
        elif not self._is_cilium(source, text_at(source, "chart") or text_at(source, "repoURL").partition("oci://")[2]):
            return
        _refuse(found, helm, "fileParameters")
        for at in list_at(helm, "valueFiles"):
            path, is_from_root = re.subn(r"^(\$[\w-]+)?/", "", text_at(at))
            self._add_file(
                found, at, disk.locate(path, origin) if is_from_root else directory and join(directory, path), key
            )
        found.add_layer(child(helm, "valuesObject" if mapping_at(helm, "valuesObject") else "values"), below=key)
        for at in list_at(helm, "parameters"):
            if (name := text_at(at, "name")).startswith(prefix := key and f"{key}."):
                found.add(child(at, "value"), name.removeprefix(prefix))
        yield found

    def _key_in_chart(self, found: Installation, path: str) -> str | None:
        """Return the key of Cilium's values in a local chart: empty if it is Cilium's own chart."""
        found.files.add(path)
        for chart in self.reader.documents(path):
            for each in list_at(chart, "dependencies"):
                if text_at(each, "name") == "cilium":
                    return text_at(each, "alias") or "cilium"
            if self._is_cilium(chart, text_at(chart, "name")):
                return ""
        return None

    def _read_kustomize(self, chart: Field) -> Installation:
        found, mode = Installation(source_of(chart)), text_at(chart, "valuesMerge")
        inline = child(chart, "valuesInline")
        if mode == "merge":
            found.add_layer(inline)
        if text_at(chart, "valuesFile") and not (mode == "replace" and inline.value):
            self._add_sibling(found, child(chart, "valuesFile"))
        elif mode == "merge":
            found.mark_unreadable(chart, "with 'valuesMerge: merge', the chart's defaults override valuesInline")
        if mode != "merge":
            found.add_layer(inline)
        for at in list_at(chart, "additionalValuesFiles"):
            self._add_sibling(found, at)
        return found

    def _read_helmfile(self, release: Field) -> Installation:
        found = Installation(source_of(release), namespace=text_at(release, "namespace") or "kube-system")
        _refuse(found, release, *_HELMFILE_UNREAD)
        for at in list_at(release, "values"):
            if text_at(at):
                self._add_sibling(found, at)
            else:
                found.add_layer(at)
        for at in (*list_at(release, "set"), *list_at(release, "setString")):
            _refuse(found, at, "file")
            found.add(child(at, "values" if list_at(at, "values") else "value"), text_at(at, "name"))
        return found

    def _find_named(self, kind: str, name: str, origin: Field) -> Field | None:
        """Return the nearest object of a name, because each cluster may have its own."""
        namespace, parents = text_at(origin, "metadata", "namespace"), set(PurePath(origin.document.source).parents)

        def nearness(at: Field) -> tuple[bool, int]:
            shared = parents.intersection(PurePath(at.document.source).parents)
            return text_at(at, "metadata", "namespace") in ("", namespace), len(shared)

        for documents in (self.documents, self.others):
            if found := [at for at in documents if is_object(at, kind, name)]:
                best = max(found, key=nearness)
                if any(nearness(at) == nearness(best) and at.value != best.value for at in found):
                    self.reader.fail(source_of(origin), f"several files define the {kind} {name}; select one with -f")
                return best
        return None

    def _add_sibling(self, found: Installation, at: Field) -> None:
        self._add_file(found, at, self.reader.resolve(at, text_at(at)))

    def _add_file(self, found: Installation, origin: Field, path: str | None, key: str = "") -> None:
        if not path:
            found.mark_unreadable(origin, f"the file of {origin.path} is not among the readable files")
            return
        found.files.add(path)
        reader = Reader(self.reader.repository, self.reader.variables)
        for at in reader.documents(path):
            found.add_layer(at, below=key)
        for each in reader.unread:
            found.mark_unreadable(origin, f"{each.source} is {each.detail}")


def _refuse(found: Installation, at: Field, *keys: str) -> None:
    for key in keys:
        if (each := child(at, key)).value:
            found.mark_unreadable(each, f"the migration check does not apply {key}")
