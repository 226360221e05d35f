"""Parses ``toServices``. As in Cilium, a reference without a namespace matches all namespaces."""

from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.manifests.documents import Field, Mapping
from cilia.model.policy.engine.rules import ANY_SOURCE, ServiceReference
from cilia.model.policy.language.selectors import cilium_key, read_selector


def read_service(at: Field) -> ServiceReference:
    """Read a reference by name or by labels."""
    body = at.mapping().only("k8sService", "k8sServiceSelector")
    by_name = body.get("k8sService")
    if (by_name is None) == (body.get("k8sServiceSelector") is None):
        at.refuse("needs exactly one of k8sService and k8sServiceSelector")
    if by_name is not None:
        fields = by_name.mapping().only("serviceName", "namespace")
        return ServiceReference(_read_namespace(fields), _read_name(fields.require("serviceName")))
    fields = body.require("k8sServiceSelector").mapping().only("selector", "namespace")
    return ServiceReference(_read_namespace(fields), labels=read_selector(fields.require("selector"), _read_key))


def _read_namespace(fields: Mapping) -> str:
    at = fields.get("namespace")
    return _read_name(at) if at is not None and at.text() else ""


def _read_name(at: Field) -> str:
    if not is_label(at.text()):
        at.refuse(f"is not a valid name: {LABEL_IN_WORDS}")
    return at.text()


def _read_key(at: Field, text: str) -> tuple[str, str]:
    source, key = cilium_key(at, text)
    if source not in ("k8s", ANY_SOURCE):
        at.refuse(f"Services have no labels from the source {source!r}")
    return source, key
