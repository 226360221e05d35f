"""Tests that the CRDs' JSON Schemas agree with the parsers.
``tests/kubernetes/test_definitions.py`` also covers the CEL rules, with a real API server.
"""

import hashlib
import json
import re
from collections.abc import Iterator
from ipaddress import ip_network

from jsonschema import Draft4Validator, FormatChecker

from cilia.manifests.schemas import PRESERVE, RULES, Schema
from services.kubernetes.definitions.resources import DEFINITIONS, EDITION
from tests.unit.kubernetes.definitions import corpus

FORMATS = FormatChecker(("ipv4", "ipv6"))
FOR_CEL = re.compile(
    r"^(spec(s\[\d+\])?\.?)?(\w+\[\d+\]\.)?\w* (unknown field|cannot be combined with (\w+ in one|toPorts)"
    r"|needs at least one rule|the object has neither|only a CiliumClusterwide|cannot be combined with endpoint)"
    r"|endpointSelector is required"
)


def _is_cidr(value: object) -> bool:
    return not isinstance(value, str) or bool(re.fullmatch(r"[^%]+/\d+", value) and ip_network(value, strict=False))


FORMATS.checks("cidr", raises=ValueError)(_is_cidr)


def _as_json_schema(schema: corpus.Json) -> corpus.Json:
    if isinstance(schema, list):
        return list(map(_as_json_schema, schema))
    if not isinstance(schema, dict):
        return schema
    either = {"type": ["integer", "string"]} if "x-kubernetes-int-or-string" in schema else {}
    return {key: _as_json_schema(value) for key, value in schema.items()} | either


def _parts(schema: Schema) -> Iterator[Schema]:
    yield schema
    for inner in (*schema.get("properties", {}).values(), *filter(None, [schema.get("items")])):
        yield from _parts(inner)


def test_crd_schemas_reject_exactly_what_resource_parsers_reject() -> None:
    """The schemas and the parsers are checked against one corpus of valid and invalid objects."""
    validators = {
        each.kind: Draft4Validator(_as_json_schema(each.schema), format_checker=FORMATS) for each in DEFINITIONS
    }
    too_strict, too_lax = [], []
    for found in (*corpus.damaged()[::3], *corpus.SAMPLES, *corpus.of_the_parser()):
        reason, is_valid = corpus.refusal(found), validators[found["kind"]].is_valid(corpus.without_nulls(found))
        if not (reason or is_valid):
            too_strict.append(found)
        elif is_valid and reason and not (corpus.LEFT_TO_THE_PARSER.search(reason) or FOR_CEL.search(reason)):
            too_lax.append(reason)
    assert (too_strict, too_lax) == ([], [])


def test_sample_resources_pass_crd_schema_validation() -> None:
    assert [corpus.refusal(each) for each in corpus.SAMPLES] == [""] * len(corpus.SAMPLES)


def test_crd_schemas_never_prune_unknown_fields() -> None:
    """A field that the API server does not reject must reach the parser unchanged."""
    mappings = [part for each in DEFINITIONS for part in _parts(each.schema) if "properties" in part]
    assert len(mappings) > 100
    assert all(part[PRESERVE] for part in mappings)


def test_crd_cel_rule_rejects_unknown_top_level_fields() -> None:
    for definition in DEFINITIONS[:4]:
        assert definition.schema[RULES][0]["message"].startswith("has an unknown field; valid fields are apiVersion")


def test_changed_crd_requires_schema_version_bump() -> None:
    """Clusters upgrade a CRD only for a new edition. Raise EDITION and update the digest here."""
    manifests = json.dumps([each.manifest() for each in DEFINITIONS], sort_keys=True)
    assert (EDITION, hashlib.sha256(manifests.encode()).hexdigest()[:12]) == (5, "82a80bb011a6")
