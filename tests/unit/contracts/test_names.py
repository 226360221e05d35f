"""Tests that names used in etcd keys and NATS subjects cannot contain separators or wildcards."""

import pytest

from cilia.contracts.labels import MAX_LABELS, BadLabel, parse_labels
from cilia.contracts.names import MAX_TEXT_LENGTH, is_label, is_subdomain, is_text

POISON = ("", "a/b", "a\n", "\na", "a b", "*", ">", "a*", "..", ".", "a\0", "ä", "A", "-a", "a-", "x" * 254)


@pytest.mark.parametrize("text", POISON)
def test_names_containing_etcd_or_nats_separators_or_wildcards_are_invalid(text: str) -> None:
    assert not is_label(text)
    assert not is_subdomain(text)


def test_dots_are_valid_in_subdomains_but_not_in_dns_labels() -> None:
    assert (is_label("a.b"), is_subdomain("a.b")) == (False, True)
    assert is_label("node-1")


def test_free_text_field_must_be_one_short_printable_line() -> None:
    assert is_text("Ann Ä. <ann@example.org>")
    assert not any(map(is_text, ("a\nb", "a\x1b[2J", "x" * (MAX_TEXT_LENGTH + 1))))


@pytest.mark.parametrize("texts", [["a=b\nc"], ["a=" + "x" * 1024], [f"a{each}" for each in range(MAX_LABELS + 1)]])
def test_oversized_label_set_is_rejected(texts: list[str]) -> None:
    with pytest.raises(BadLabel):
        parse_labels(texts)
