"""A selector that matches no pod gets a hint only if a label is spelled almost the same."""

import json

import pytest

from cilia.model.policy.explain.subjects import guess_label
from cilia.model.policy.language.parse import parse_policies
from tests.unit.model.policy.explain.test_suggestion import ISOLATED, build


@pytest.mark.parametrize(
    ("labels", "hint"),
    [({"app": "wbe"}, "app=web"), ({"rol": "client"}, "role=client"), ({"app": "frontend"}, ""), ({"app": "lb"}, "")],
)
def test_unmatched_selector_hint_suggests_only_similarly_spelled_label(labels: dict[str, str], hint: str) -> None:
    document = ISOLATED | {"spec": {"endpointSelector": {"matchLabels": labels}, "ingress": [{}]}}
    (parsed,) = parse_policies(json.dumps(document))
    engine = build().engine
    assert guess_label(engine, parsed.policy.specs[0].subject, engine.labels) == hint
