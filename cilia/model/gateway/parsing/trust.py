"""Parses the objects that grant trust: ReferenceGrants, BackendTLSPolicies, CAs and Namespaces."""

from dataclasses import replace as replace_format
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import BackendTls
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.shared_kinds import CA_KEY, NAMESPACE_ANNOTATION
from cilia.model.balancing.fields import read_labels, read_subdomain
from cilia.model.gateway.objects import BackendTlsPolicy, ConfigMap, Namespace, Reference, ReferenceGrant
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.fields import read_list, read_reference
from cilia.model.gateway.parsing.stages import describe, describe_ignored, staged, unsupported

_read_uri: Final = fields.matching(r"[^:/?#]+://.*", "a URI, such as spiffe://example.com/web")
_read_well_known: Final = fields.matching(f"System|{fields.QUALIFIED}", "System")


def _read_grant(body: Mapping, grant: ReferenceGrant) -> ReferenceGrant:
    def read(at: Field, last: str) -> Reference:
        item = at.mapping().only("group", "kind", last)
        for key in ("group", "kind") if last == "name" else ("group", "kind", last):
            item.require(key)
        return fields.fill_reference(item, Reference(namespace=grant.namespace))

    spec = fields.read_spec(body, "from", "to")
    sources = read_list(spec, "from", lambda at: read(at, "namespace"), 16, least=1)
    return replace(grant, sources=sources, targets=read_list(spec, "to", lambda at: read(at, "name"), 16, least=1))


def _read_targets(body: Mapping, policy: BackendTlsPolicy) -> BackendTlsPolicy:
    local = Reference(namespace=policy.namespace)
    targets = body.inner("spec").each("targetRefs", lambda at: fields.fill_reference(at.mapping(), local))
    return replace(policy, targets=targets)


def _read_policy(body: Mapping, policy: BackendTlsPolicy) -> BackendTlsPolicy:
    spec, local = fields.read_spec(body, "targetRefs", "validation", "options"), Reference(namespace=policy.namespace)
    targets = read_list(spec, "targetRefs", lambda at: read_reference(at, local, "sectionName"), 16, least=1)
    fields.refuse_overlaps(spec, "targetRefs", targets)
    validation = spec.require("validation").mapping()
    validation.only("hostname", "caCertificateRefs", "wellKnownCACertificates", "subjectAltNames")
    authorities = read_list(validation, "caCertificateRefs", lambda at: read_reference(at, local), 8)
    well_known = validation.read("wellKnownCACertificates", _read_well_known, "")
    if bool(authorities) == bool(well_known):
        validation.at.refuse("needs either caCertificateRefs or wellKnownCACertificates")
    names = read_list(validation, "subjectAltNames", _read_alternative_name, 5)
    tls = BackendTls(
        read_subdomain(validation.require("hostname")),
        dns_names=tuple(name for kind, name in names if kind == "Hostname"),
        uris=tuple(name for kind, name in names if kind == "URI"),
    )
    if well_known not in ("", "System"):
        unsupported(validation.require("wellKnownCACertificates"), "Cilia supports only System")
    others = (at for at, each in zip(spec.listed("targetRefs"), targets, strict=True) if each[:2] != ("", "Service"))
    warnings = (*describe_ignored(spec, "options"), *(describe(at, "has no effect: it is no Service") for at in others))
    return replace(policy, authorities=authorities, tls=tls, warnings=warnings)


def _read_alternative_name(at: Field) -> tuple[str, str]:
    kind, value = fields.read_union(at.mapping(), {"Hostname": "hostname", "URI": "uri"})
    return kind, (_read_uri if kind == "URI" else fields.read_hostname)(value)


def _read_authorities(body: Mapping, found: ConfigMap) -> ConfigMap:
    """Encode the certificates again, so that nothing else in the text reaches a gateway."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    at = body.inner("data").require(CA_KEY)
    try:
        certificates = x509.load_pem_x509_certificates(at.text().encode())
    except (ValueError, x509.InvalidVersion):
        unsupported(Field(at.document, at.path, None), "is not a list of PEM certificates")
    return replace(found, authorities=b"".join(each.public_bytes(Encoding.PEM) for each in certificates).decode())


def _read_namespace(body: Mapping, found: Namespace) -> Namespace:
    labels = body.inner("metadata").read("labels", read_labels, dict[str, str]())
    return replace(found, labels=tuple(sorted(labels.items())))


GRANT: Final = staged(ReferenceGrant, _read_grant)
BACKEND_TLS: Final = staged(BackendTlsPolicy, _read_targets, _read_policy)
CONFIG_MAP: Final = staged(ConfigMap, _read_authorities)
NAMESPACE: Final = replace_format(staged(Namespace, _read_namespace), annotations=(NAMESPACE_ANNOTATION,))
