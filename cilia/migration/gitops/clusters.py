"""Divides a repository into clusters: each installation of Cilium, with the objects beside it.

An *entry point* is a kustomization, or a directory of Flux or Argo CD objects, that nothing else
includes. Each remaining file counts as one too. An entry point that does not install Cilium
belongs to the installations whose paths are most similar to its own.
"""

import os
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath

from cilia.contracts.migration import MigrationFinding, Support
from cilia.manifests.documents import Field
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.migration.fields import is_object, list_at, source_of, text_at
from cilia.migration.gitops.deployment import Deployment, is_flux, is_link
from cilia.migration.gitops.installations import Finder
from cilia.migration.gitops.leftovers import OBJECT_RE, check_leftover, find_values_files
from cilia.migration.gitops.repository import KUSTOMIZATION_NAMES, RELEVANT_RE, Reader, Repository, join
from cilia.migration.report import Cluster
from cilia.migration.values.given import Installation, unread_values
from cilia.migration.variables import Variables, find_variables
from cilia.runtime.text.lists import join_few


@dataclass(slots=True)
class _Part:
    """The objects of one entry point for one destination."""

    name: str
    documents: list[Field]
    unread: list[MigrationFinding]
    installations: list[Installation] = field(default_factory=list)
    charts: dict[str, str] = field(default_factory=dict)


class Survey:
    """Reads the given files of a repository.

    Attributes:
        variables: The variables for files that no Flux Kustomization applies.
    """

    def __init__(self, repository: Repository, manifests: Sequence[str], given: Mapping[str, str]) -> None:
        self._repository, self._given, self._paths = repository, given, [*repository.texts]
        raw = Reader(repository, Variables(given, is_complete=False))
        self._documents = [at for path in manifests for at in raw.documents(path)]
        self.variables = find_variables(self._documents).overridden(given)
        self._files = {path: self._reader().documents(path) for path in manifests}
        self._used, self._read = set[str](), set[str]()

    def find_clusters(self, chosen: Installation | None = None) -> list[Cluster]:
        """Return the clusters. With ``chosen``, all objects belong to that installation."""
        parts = [*self._render_entry_points()]
        loose = {path: self._read_loose(path) for path in self._files if path not in self._used}
        parts += loose.values()
        others = [at for part in parts for at in part.documents]
        for part in parts:
            finder = Finder(Reader(self._repository, self.variables, unread=part.unread), part.documents, others)
            part.installations, part.charts = [*finder.find()], finder.other_charts
            self._read.update(path for each in part.installations for path in each.files)
        for path in self._read & loose.keys():
            if not self._files[path]:  # its installation reports it
                loose[path].unread.clear()
        for path in (each for each in self._paths if each not in self._files):
            if found_kind := OBJECT_RE.search(self._repository.text(path)):
                (reader := self._reader()).fail(path, f"it generates a {found_kind[1]}; check the cluster")
                parts.append(_Part(path, [], reader.unread))
        dependencies = [*self._list_dependencies()]
        parts += (_Part(path, [], [], charts={name: path}) for path, name in dependencies if name != "cilium")
        if chosen:
            return [_join_parts(chosen, parts)]
        plain = {path: documents for path, documents in self._files.items() if path not in self._read}
        for path, found in find_values_files(plain):
            self._read.add(path)
            parts.append(_Part(path, [], [], [found]))
        for path, name in dependencies:
            if name == "cilium" and self._read.isdisjoint((path, join(os.path.dirname(path), "values.yaml"))):
                parts.append(_Part(path, [], [unread_values("the values for its dependency were not found", path)]))
        for path in self._paths:
            text, documents = self._repository.text(path), self._files.get(path, ())
            is_reported = path in loose and bool(loose[path].unread)
            is_schema = ".schema." in path or "json-schema.org" in text[:200]
            if not (is_reported or is_schema):
                parts += (
                    _Part(path, [], [each])
                    for each in check_leftover(path, text, documents, is_read=path in self._read)
                )
        return _assign(parts)

    def _list_dependencies(self) -> Iterator[tuple[str, str]]:
        """Yield the file and the name of each dependency of a local chart."""
        for path, documents in self._files.items():
            for at in documents if os.path.basename(path) in ("Chart.yaml", "requirements.yaml") else ():
                yield from ((path, text_at(each, "name")) for each in list_at(at, "dependencies"))

    def _reader(self) -> Reader:
        return Reader(self._repository, self.variables)

    def _expand(self, name: str, paths: Sequence[str], *, is_dry: bool) -> Deployment:
        deployment = Deployment(name, self._reader(), self._given, self._documents, is_dry)
        deployment.expand(paths)
        return deployment

    def _render_entry_points(self) -> Iterator[_Part]:
        candidates = defaultdict[tuple[str, bool], list[str]](list)
        for path, documents in self._files.items():
            is_kustomization = os.path.basename(path) in KUSTOMIZATION_NAMES and not any(map(is_flux, documents))
            if any(map(is_link, documents)) or (
                is_kustomization and not any(is_object(at, "Component") for at in documents)
            ):
                candidates[os.path.dirname(path) or ".", is_kustomization].append(path)
        reach = {key: self._expand(key[0], paths, is_dry=True) for key, paths in candidates.items()}
        included = Counter(path for key, each in reach.items() for path in each.reader.used - set(candidates[key]))

        def order(key: tuple[str, bool]) -> tuple[bool, int, int]:
            """Put each candidate before those that it includes, even through a patched path."""
            return not reach[key].has_links, max(included[path] for path in candidates[key]), len(key[0])

        for key in sorted(candidates, key=order):
            if paths := [path for path in candidates[key] if path not in self._used]:
                found = self._expand(key[0], paths, is_dry=False)
                self._used |= found.reader.used
                self._read |= found.patch_files
                for destination, objects in (found.objects or {"": {}}).items():
                    name = f"{found.name}/{destination.rpartition('//')[2]}" if destination else found.name
                    yield _Part(name, [*objects.values()], [*found.reader.unread])

    def _read_loose(self, path: str) -> _Part:
        reader = self._reader()
        documents = [*reader.documents(path)]
        for manifest in [each for at in documents for each in list_at(at, "cluster", "inlineManifests")]:  # of Talos
            try:
                inner = read_documents(text_at(manifest, "contents"), path)
            except BadPolicy as error:
                reader.fail(source_of(manifest), f"{manifest.path} {error.reason}")
                continue
            for at in inner:
                at.document.places = {"": manifest.document.place(manifest.path)}
            documents += inner
        if not RELEVANT_RE.search(f"{path} {self._repository.text(path)}"):
            return _Part(path, documents, [])
        chart = next((each for each in PurePath(path).parents if str(each / "Chart.yaml") in self._files), None)
        if chart and chart / "templates" in PurePath(path).parents and "{{" in self._repository.text(path):
            reader.unread.clear()  # one finding stands for all templates of a chart
            reader.fail(str(chart / "templates"), "these are templates; check the rendered output")
            documents = []
        return _Part(path, documents, reader.unread)


def _assign(parts: Sequence[_Part]) -> list[Cluster]:
    owners = [(part, set(PurePath(part.name).parts), [part]) for part in parts if part.installations]
    if not owners:
        return [_join_parts(None, parts)]
    for part in (each for each in parts if not each.installations):
        scores = [len(words.intersection(PurePath(part.name).parts)) for _, words, _ in owners]
        for score, (_, _, members) in zip(scores, owners, strict=True):
            members += [part] if score == max(scores) else []
    counts, taken = Counter(each.source for part, _, _ in owners for each in part.installations), Counter[str]()
    clusters = []
    for part, _, members in owners:
        for each in part.installations:
            name = each.source if counts[each.source] == 1 else f"{each.source} in {part.name}"
            taken[name] += 1
            each.source = name if taken[name] == 1 else f"{name} ({taken[name]})"
            clusters.append(_join_parts(each, members))
    return clusters


def _join_parts(installation: Installation | None, parts: Sequence[_Part]) -> Cluster:
    unread = [each for part in parts for each in part.unread]
    if charts := {name: source for part in parts for name, source in part.charts.items()}:
        names = join_few(sorted(charts), 5)
        detail = f"not checked: the policies, Services and routes in the charts {names}; check the cluster"
        unread.append(MigrationFinding(Support.UNKNOWN, "charts", detail, charts[min(charts)]))
    return Cluster(installation, [at for part in parts for at in part.documents], unread)
