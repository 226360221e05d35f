"""Parses YAML or JSON policy manifests into typed policies."""

import json
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

from cilia.contracts.kinds import REPLACED_KINDS, kinds_of
from cilia.contracts.tables import PolicyObject, policy_object_key
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.errors import BadPolicy
from cilia.manifests.formats import load_format
from cilia.manifests.objects import check_namespace, list_objects, name_field, read_name, write_json, write_object
from cilia.manifests.texts import read_documents
from cilia.model.policy.engine.rules import Policy, PrefixGroup
from cilia.model.policy.language.addresses import read_prefix_group
from cilia.model.policy.language.cilium import MAX_RULES
from cilia.model.policy.language.enforcement import ENFORCEMENT, SHADOW, Enforcement, is_audited, read_enforcement
from cilia.model.policy.language.hosts import check_confirmation
from cilia.model.policy.language.left_out import LEFT_OUT, ORIGINAL_NAME

CNP: Final = "CiliumNetworkPolicy"
CCNP: Final = "CiliumClusterwideNetworkPolicy"
CIDR_GROUP: Final = "CiliumCIDRGroup"
NP: Final = "NetworkPolicy"
KINDS: Final = kinds_of("policy")
FORMATS: Final = {name: load_format(kind) for name, kind in KINDS.items()}


@dataclass(frozen=True, slots=True)
class ParsedPolicy:
    """A policy and the object that it was read from.

    Attributes:
        document: The object as canonical JSON: the same object gives the same text.
        unenforced: Paths of its fields that have no effect yet; empty unless that was allowed.
        enforcement: The settings of a CiliaEnforcement, whose ``policy`` is empty.
        problem: Why a stored object is unreadable; its policy then fails closed. Empty otherwise.
        warnings: Fields of the input that have no effect and are left out of ``document``.
    """

    kind: str
    namespace: str
    name: str
    document: str
    policy: Policy
    unenforced: tuple[str, ...] = ()
    enforcement: Enforcement | None = None
    problem: str = ""
    warnings: tuple[str, ...] = field(default=(), compare=False)

    @property
    def key(self) -> str:
        """Its key in the table of policies."""
        return self.policy.key


def parse_policies(
    text: str,
    *,
    source: str = "",
    namespace: str = "default",
    allow_unenforced: bool = False,
    oversized: Collection[str] = (),
) -> list[ParsedPolicy]:
    """Parse one or more YAML or JSON documents, each an object or a List of objects.

    Args:
        source: The name of the input, for messages.
        namespace: The default for namespaced objects.
        allow_unenforced: Accept fields that have no effect yet. They allow no traffic.
        oversized: Keys to which admission limits do not apply (:func:`find_oversized`).

    Raises:
        BadPolicy: An object is invalid or is defined twice. No part of the text should be applied.
    """
    check_namespace(namespace, source)
    parsed: dict[str, ParsedPolicy] = {}
    for document in read_documents(text, source):
        document.document.allow_unenforced = allow_unenforced
        for at in list_objects(document, KINDS):
            policy = parse_edited(at, namespace, oversized)
            if policy.key in parsed:
                name_field(at).refuse(f"{policy.key} is defined twice in the input")
            parsed[policy.key] = policy
    return list(parsed.values())


def parse_edited(at: Field, default_namespace: str, oversized: Collection[str]) -> ParsedPolicy:
    """Read one object; without admission limits if its key is in ``oversized``."""
    if oversized:
        at.document.is_stored = True
        try:
            parsed = parse_object(at, default_namespace)
        finally:
            at.document.is_stored = False
        if parsed.key in oversized:
            return parsed
    return parse_object(at, default_namespace)


def find_oversized(rows: Iterable[PolicyObject]) -> set[str]:
    """Return the keys of the stored objects that are readable but exceed an admission limit.

    An earlier release accepted them, so they must remain editable.
    """
    found = set()
    for row in rows:
        try:
            parse_policies(row.document, allow_unenforced=True)
        except BadPolicy:
            with suppress(BadPolicy):
                found.add(decode_object(row).key)
    return found


def decode_object(row: PolicyObject) -> ParsedPolicy:
    """Read a stored object. It was accepted before, so admission limits do not apply.

    Code that must also handle unreadable objects calls
    :func:`cilia.model.policy.stored.recovery.load_policy`.

    Raises:
        BadPolicy: This version cannot read the stored text.
    """
    key = policy_object_key(row.kind, row.namespace, row.name)
    documents = read_documents(row.document, key, is_stored=True)
    if len(documents) != 1:
        raise BadPolicy(source=key, path="", value=None, reason="the stored value is damaged: it has no document")
    (at,) = documents
    at.document.allow_unenforced = at.document.is_stored = True
    parsed = parse_object(at, row.namespace or "default")
    if parsed.key != key:
        name_field(at).refuse(f"the document is {parsed.key}, but it is stored as {key}")
    return parsed


def enforcement_among(parsed: Iterable[ParsedPolicy]) -> Enforcement:
    """Return the settings of the CiliaEnforcement among the objects, or else the defaults."""
    return next((each.enforcement for each in parsed if each.enforcement is not None), Enforcement())


def put_in_shadow(parsed: ParsedPolicy, shadow: bool) -> ParsedPolicy:
    """Return a policy with the shadow annotation added or removed."""
    body = json.loads(parsed.document)
    annotations = body["metadata"].pop("annotations", {})
    annotations.pop(SHADOW, None)
    if shadow:
        annotations[SHADOW] = "true"
    if annotations:
        body["metadata"]["annotations"] = annotations
    return replace(parsed, document=write_json(body), policy=replace(parsed.policy, shadow=shadow))


def parse_object(at: Field, default_namespace: str) -> ParsedPolicy:
    """Read one object.

    Raises:
        BadPolicy: The object is invalid. Further errors are in the exception's ``others``.
    """
    at.document.name = ""
    body, warned = at.mapping(), len(at.document.warnings)
    kind, namespace, name = read_header(body, default_namespace)
    shadow = is_shadow(body)
    marked = len(at.document.unenforced)
    specs = FORMATS[kind].read(body, name, namespace)
    if any(spec.subject.is_node_selector for spec in specs):
        check_confirmation(body)
    if is_audited(body):
        specs = tuple(replace(spec, audit=True) for spec in specs)
    key = policy_object_key(kind, namespace, name)
    text, rules = write_object(at, namespace), sum(len(spec.rules) for spec in specs)
    if rules > MAX_RULES and not at.document.is_stored:
        name_field(at).refuse(f"the object has {rules:,} rules; at most {MAX_RULES:,} are allowed")
    return ParsedPolicy(
        kind,
        namespace,
        name,
        text,
        Policy.of(key, specs, shadow=shadow, group=_read_prefix_group(body, name) if kind == CIDR_GROUP else None),
        tuple(dict.fromkeys(at.document.unenforced[marked:])),
        read_enforcement(body) if kind == ENFORCEMENT else None,
        warnings=tuple(at.document.warnings[warned:]),
    )


def read_header(body: Mapping, default_namespace: str) -> tuple[str, str, str]:
    """Check all fields of an object outside of its specs. Return its kind, namespace and name."""
    if advice := REPLACED_KINDS.get(body.require("kind").text()):
        body.require("kind").refuse(f"is not supported; {advice}")
    kind = body.require("kind").one_of(tuple(KINDS))
    body.require("apiVersion").one_of(KINDS[kind].versions)
    body.only("apiVersion", "kind", "metadata", "spec", "status", *(FORMATS[kind].fields.keys() - {"spec"}))
    name, namespace = read_name(body, default_namespace if KINDS[kind].is_namespaced else "")
    is_shadow(body)
    return kind, namespace, name


def is_shadow(body: Mapping) -> bool:
    """Return True if an object's annotation puts it in shadow.

    Raises:
        BadPolicy: The annotation is neither "true" nor "false".
    """
    value = body.require("metadata").mapping().inner("annotations").get(SHADOW)
    return value is not None and value.one_of(("true", "false")) == "true"


def _read_prefix_group(body: Mapping, name: str) -> PrefixGroup:
    metadata = body.require("metadata").mapping()
    annotations = metadata.inner("annotations")
    original = annotations.read(ORIGINAL_NAME, Field.text, "")
    spec, labels = body.require("spec"), metadata.get("labels")
    group = read_prefix_group(spec, original or name, labels, is_reduced=LEFT_OUT in annotations)
    # Another source has the name, and its allow rules must not gain these prefixes.
    return PrefixGroup(group.prefixes, group.labels, is_unreadable=True) if original else group
