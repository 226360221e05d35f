"""The custom resource definitions, with Cilium's names and versions."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from cilia.contracts.kinds import KINDS, Kind
from cilia.manifests.formats import load_format
from cilia.manifests.schemas import (
    TEXT,
    Schema,
    choice,
    closed_spec,
    column,
    items,
    open_mapping,
    with_cel_rules,
)
from cilia.model.gateway.parsing.classes import CONFIG_SCHEMA
from cilia.model.policy.language.schemas.selectors import SELECTOR

EDITION: Final = 5
"""The version of these CRDs. Raise it with each change, so that installed CRDs are replaced."""
EDITION_LABEL: Final = "cilia.io/schema-edition"

_CONDITION: Final = open_mapping(
    {
        "type": TEXT | {"maxLength": 316},
        "status": choice("True", "False", "Unknown"),
        "reason": TEXT | {"maxLength": 1024},
        "message": TEXT | {"maxLength": 32768},
        "lastTransitionTime": TEXT | {"format": "date-time"},
        "observedGeneration": {"type": "integer", "format": "int64", "minimum": 0},
    },
    required=("type", "status"),  # Cilium's conditions have no reason
)
_STATUS: Final = open_mapping(
    {"conditions": items(_CONDITION) | {"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["type"]}}
)
_COMMON_FIELDS: Final[dict[str, Schema]] = {"apiVersion": TEXT, "kind": TEXT, "metadata": {"type": "object"}}


def _condition_path(name: str, field: str = "status") -> str:
    return f".status.conditions[?(@.type=='{name}')].{field}"


_AGE: Final = column("Age", ".metadata.creationTimestamp", "date")
_POLICY_COLUMNS: Final = (
    _AGE,
    column("Valid", _condition_path("Valid")),
    column("InForce", _condition_path("InForce")),
    column("Nodes", _condition_path("InForce", "message"), wide=True),
)


@dataclass(frozen=True, slots=True)
class Definition:
    """The names, schema and printer columns of one CRD."""

    kind: str
    plural: str
    short_names: Sequence[str]
    schema: Schema
    columns: Sequence[Schema]
    is_namespaced: bool = False
    has_status: bool = True
    versions: Sequence[str] = ("v2",)
    """The first is the storage version. It matches Cilium's, so that Cilium can be reinstalled."""
    categories: Sequence[str] = ("cilium",)
    group: str = "cilium.io"
    is_upgraded: bool = True
    """If false, the CRD is only created, and an existing one stays as it is."""

    @property
    def name(self) -> str:
        """Name of its CustomResourceDefinition."""
        return f"{self.plural}.{self.group}"

    def manifest(self) -> dict[str, Any]:
        """Return its CustomResourceDefinition."""
        names = {"kind": self.kind, "listKind": f"{self.kind}List", "plural": self.plural}
        called = {"singular": self.kind.lower(), "shortNames": [*self.short_names], "categories": [*self.categories]}
        return {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": self.name, "labels": {EDITION_LABEL: str(EDITION)}},
            "spec": {
                "group": self.group,
                "names": names | called,
                "scope": "Namespaced" if self.is_namespaced else "Cluster",
                "versions": [self._version(name) for name in self.versions],
            },
        }

    def _version(self, name: str) -> dict[str, Any]:
        return {
            "name": name,
            "served": True,
            "storage": name == self.versions[0],
            "schema": {"openAPIV3Schema": self.schema},
            "subresources": {"status": {}} if self.has_status else {},
            "additionalPrinterColumns": list(self.columns),
        }


def _define(kind: Kind, fields: Mapping[str, Schema] | None = None) -> Definition:
    found = load_format(kind)
    schema = open_mapping(
        {**_COMMON_FIELDS, **(fields or found.fields), "status": _STATUS}, () if found.rules else ("spec",)
    )
    conditions = (column(name, _condition_path(name)) for name in kind.status)
    return Definition(
        kind.name,
        kind.plural,
        kind.short_names,
        with_cel_rules(schema, found.rules),
        (*found.columns, *(_POLICY_COLUMNS if kind.owner == "policy" else (*conditions, _AGE))),
        is_namespaced=kind.is_namespaced,
        versions=[each.rpartition("/")[2] for each in kind.versions],
        categories=[*filter(None, ("cilium", found.category))],
        group=kind.group,
    )


_EXPORTED: Final = open_mapping(_COMMON_FIELDS)
"""Schema of objects that only Cilia writes; Cilium's objects keep all their fields."""
EXPORTED_DEFINITIONS: Final = (
    Definition(
        "CiliumEndpoint",
        "ciliumendpoints",
        ("cep", "ciliumep"),
        _EXPORTED,
        (
            column("Security Identity", ".status.identity.id", "integer"),
            column("Endpoint State", ".status.state"),
            column("IPv4", ".status.networking.addressing[0].ipv4"),
            column("IPv6", ".status.networking.addressing[0].ipv6"),
        ),
        is_namespaced=True,
        has_status=False,
    ),
    Definition(
        "CiliumIdentity",
        "ciliumidentities",
        ("ciliumid",),
        _EXPORTED,
        (column("Namespace", r".metadata.labels.io\.kubernetes\.pod\.namespace"), _AGE),
    ),
    Definition(
        "CiliumNode",
        "ciliumnodes",
        ("cn", "ciliumn"),
        _EXPORTED,
        (
            column("CiliumInternalIP", ".spec.addresses[?(@.type=='CiliumInternalIP')].ip"),
            column("InternalIP", ".spec.addresses[?(@.type=='InternalIP')].ip"),
            _AGE,
        ),
    ),
)
DEFINITIONS: Final = (*(_define(each) for each in KINDS.values() if load_format(each).fields), *EXPORTED_DEFINITIONS)
CLASS_CONFIG: Final = _define(KINDS["CiliumGatewayClassConfig"], CONFIG_SCHEMA)
"""It is registered only while Gateway API is enabled."""
NODE_CONFIG: Final = Definition(
    "CiliumNodeConfig",
    "ciliumnodeconfigs",
    (),
    open_mapping(
        _COMMON_FIELDS | closed_spec(defaults={"type": "object", "additionalProperties": TEXT}, nodeSelector=SELECTOR),
        ("spec",),
    ),
    (_AGE,),
    is_namespaced=True,
    has_status=False,
    versions=("v2", "v2alpha1"),
    is_upgraded=False,
)
"""Cilium's own CRD stays, because its agents still read these objects during a migration."""
