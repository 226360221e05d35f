"""Tests that names used in etcd keys and NATS subjects cannot contain separators or wildcards."""

import pytest

from cilia.contracts.labels import MAX_LABELS, BadLabel, parse_labels
from cilia.contracts.names import MAX_TEXT_LENGTH, is_label, is_subdomain, is_text

POISON = ("", "a/b", "a\n", "\na", "a b", "*", ">", "a*", "..", ".", "a\0", "ä", "A", "-a", "a-", "x" * 254)


@pytest.mark.parametrize("text", POISON)
def test_what_would_be_another_key_or_subject_is_no_name(text: str) -> None:
    assert not is_label(text)
    assert not is_subdomain(text)


def test_dots_are_for_names_that_stand_last() -> None:
    assert (is_label("a.b"), is_subdomain("a.b")) == (False, True)
    assert is_label("node-1")


def test_a_text_for_people_is_one_line() -> None:
    assert is_text("Ann Ä. <ann@example.org>")
    assert not any(map(is_text, ("a\nb", "a\x1b[2J", "x" * (MAX_TEXT_LENGTH + 1))))


@pytest.mark.parametrize("texts", [["a=b\nc"], ["a=" + "x" * 1024], [f"a{each}" for each in range(MAX_LABELS + 1)]])
def test_a_set_of_labels_has_limits(texts: list[str]) -> None:
    with pytest.raises(BadLabel):
        parse_labels(texts)
