"""Objects on which the CRD schemas and the parsers must agree: valid samples, copies with each
field corrupted, the parser's own test cases, and real-world policies if available.
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import yaml

from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.model.balancing.parse import parse_objects
from cilia.model.policy.language.parse import parse_policies
from services.kubernetes.definitions.resources import DEFINITIONS
from tests.unit.model.policy.corpus import directory, load
from tests.unit.model.policy.language.test_bad_input import BAD, UNENFORCED
from tests.unit.model.policy.language.test_bad_values import MORE, SOUND

Json = Any

KINDS: Final = {each.kind: each for each in DEFINITIONS}
SAMPLES: Final[list[Json]] = list(yaml.safe_load_all((Path(__file__).parent / "objects.yaml").read_text()))
ODD_VALUES: Final[tuple[Json, ...]] = ("", "no such/thing!", "0", "010", "0x50", "65536", 0, -1, 65536, True, [], {})
LEFT_TO_THE_PARSER: Final = re.compile(
    "not a valid label key|not a label source|Services have no labels|' is not a valid CIDR"  # keys of a mapping
    "|not be less than|must be within|overlaps|the same IP family|Services cannot use"  # two values compared
    "|is not a valid regular expression"
    r"|^metadata\."
    r"|(toPorts|http)\[\d+\]\.\w+ unknown field"  # beside a rare one
    r"|^specs\[\d+\]\.\w+\[\d+\]\.\w+ .*(unknown field|cannot be combined with (\w+ in one|toPorts))"
)
"""Refusals, as :func:`refusal` words them, that no schema can afford."""


def refusal(found: Json) -> str:
    """Return why the parser refuses an object; an empty text if it doesn't."""
    try:
        if found["kind"] == "CiliumLoadBalancerIPPool":
            parse_objects(json.dumps(found))
        else:
            parse_policies(json.dumps(found), allow_unenforced=True)
    except BadPolicy as error:
        return f"{error.path} {error.reason}"
    return ""


def without_nulls(value: Json) -> Json:
    """Return an object without its null fields, as the server stores it."""
    if isinstance(value, dict):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value


def _damaged(value: Json) -> Iterator[Json]:
    """Yield copies of a value with one thing wrong, or at least other."""
    if isinstance(value, dict):
        yield from (value | {stranger: [{}]} for stranger in ("egres", "toPorts") if stranger not in value)
        for key, item in value.items():
            yield {other: value[other] for other in value if other != key}
            if key not in ("apiVersion", "kind", "metadata") or "metadata" not in value:
                yield from (value | {key: each} for each in _damaged(item))
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from ([*value[:index], each, *value[index + 1 :]] for each in _damaged(item))
    yield from (("text",) if isinstance(value, dict | list) else ODD_VALUES)


def _is_ours(found: Json) -> bool:
    """Tell whether an object has a head with which it gets as far as one of our schemas."""
    if not isinstance(found, dict) or not isinstance(found.get("metadata"), dict):
        return False
    definition = KINDS.get(str(found.get("kind")))
    return definition is not None and found.get("apiVersion") in [f"cilium.io/{each}" for each in definition.versions]


def damaged() -> list[Json]:
    """Return the sound objects, and each with one damage."""
    return [*SAMPLES, *filter(_is_ours, (each for sample in SAMPLES for each in _damaged(sample)))]


def of_the_parser() -> list[Json]:
    """Return the objects of the parser's own tests."""
    found = []
    for text in (*(case[0] for case in (*BAD, *UNENFORCED, *MORE)), *SOUND):
        with suppress(BadPolicy):
            found += [document.value for document in read_documents(text, "")]
    return list(filter(_is_ours, found))


def from_the_wild() -> list[Json]:
    """Return Cilium's examples and test cases; skips the test where they aren't."""
    found = [case["policy"] for case in load("cilium-validation.json")["cases"]]
    for name in ("cilium-networkpolicy.json", "cilium-networkpolicy-edge.json"):
        found += [policy for cluster in load(name)["clusters"] for policy in cluster["policies"]]
    for path in sorted(directory().glob("cilium-policies/**/*.yaml")):
        found += yaml.safe_load_all(path.read_text())
    return list(filter(_is_ours, found))
