"""Only near spellings are suggested."""

import pytest

from cilia.contracts.names import suggest


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("wbe", "web"),
        ("dbs", "db"),
        ("udp", "UDP"),
        ("toEntitys", "toEntities"),
        ("shp/wbe", "shop/web"),
        ("db", "shop/db"),
    ],
)
def test_typo_suggestion_offers_similar_word(wrong: str, right: str) -> None:
    assert suggest(wrong, ["other", right]) == f"; did you mean {right}?"


@pytest.mark.parametrize(
    ("wrong", "other"),
    [("shop/db", "shop/web"), ("production/db", "production/lb"), ("ingress", "egress"), ("--to", "--tls"), ("", "a")],
)
def test_typo_suggestion_omits_dissimilar_word(wrong: str, other: str) -> None:
    assert not suggest(wrong, [other])


def test_typo_suggestion_picks_most_similar_word() -> None:
    assert suggest("frontnd-2", ["frontend-1", "frontend-2"]) == "; did you mean frontend-2?"
