"""The pattern matcher and the automaton agree with regular expressions."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.abi.enums import AutomatonLimit
from cilia.model.dns import automaton
from cilia.model.dns.automaton import TooManyStates, compile_patterns
from cilia.model.dns.patterns import LABEL_CHARACTERS, matches, normalize_name, normalize_pattern
from tests.property.examples import examples

LABELS = st.sampled_from(("a", "b", "ab", "*", "**", "a*", "*a", "*a*", "*b*", "a*b*", "*a*b*")) | st.text(
    "aAb-_9*", max_size=4
)
PATTERNS = st.lists(LABELS, min_size=1, max_size=4).map(".".join).filter(bool)
NAMES = st.lists(st.text("aAb-_9?", min_size=1, max_size=3), max_size=4).map(".".join)
FILLERS = st.sampled_from(("", "a", "b", "ab", "_9", "a.b", "?"))


def matches_by_re(pattern: str, name: str) -> bool:
    pattern = pattern.removesuffix(".")
    if re.fullmatch(r"\*+", pattern):
        return True
    rest, has_subdomains = re.subn(r"^\*{2,}\.", "", pattern)
    expression = r"([-\w]+\.)+" * has_subdomains + r"[-\w]*".join(map(re.escape, rest.split("*")))
    return re.fullmatch(expression, name, re.IGNORECASE) is not None


@settings(max_examples=examples(300), deadline=None)
@given(st.lists(PATTERNS, max_size=5), st.lists(NAMES, max_size=4), st.data())
def test_fqdn_pattern_matcher_and_automaton_agree_with_regex(
    patterns: list[str], names: list[str], data: st.DataObject
) -> None:
    compiled = compile_patterns(map(normalize_pattern, patterns))
    near = [re.sub(r"\*", lambda _: data.draw(FILLERS), pattern) for pattern in patterns * 2]
    for text in names + near:
        name = ".".join(filter(None, text.split(".")))
        expected = {normalize_pattern(each) for each in patterns if matches_by_re(each, name)}
        name = normalize_name(name)
        assert {each for each in map(normalize_pattern, patterns) if matches(each, name)} == expected
        assert compiled.match(name) in ({name} & expected or expected or {None})
    assert compile_patterns(map(normalize_pattern, reversed(patterns))) == compiled


def test_fqdn_pattern_automaton_distinguishes_every_label_character() -> None:
    compiled = compile_patterns(LABEL_CHARACTERS)
    assert [*map(compiled.match, LABEL_CHARACTERS + "?")] == [*LABEL_CHARACTERS, None]


@pytest.mark.parametrize("form", ["*{}*.cloud.test", "**.*{}*.test", "api-*{}*.*.test"])
def test_similar_fqdn_patterns_compile_to_few_automaton_states(form: str) -> None:
    patterns = [form.format(f"s{number}x") for number in range(300)]
    compiled = compile_patterns(patterns)
    assert (len(compiled.parts), len(compiled.transitions) < 10 * len(patterns)) == (1, True)
    assert [compiled.match(each.replace("*", "my")) for each in patterns] == patterns
    assert compiled.match(form.format("s300x").replace("*", "my")) is None


def test_fqdn_pattern_automaton_is_split_on_state_explosion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(automaton, "MAX_STATES", 2000)
    patterns = [f"{letter}*{letter}*.test" for letter in "abcdefghijklmnop"]
    compiled = compile_patterns(patterns)
    assert 1 < len(compiled.parts) <= automaton.MAX_PARTS == AutomatonLimit.PARTS
    assert [compiled.match(each.replace("*", "abc")) for each in patterns] == patterns
    assert compiled.match("abcdefghijklmnop.test") is None
    monkeypatch.setattr(automaton, "MAX_PARTS", 1)
    with pytest.raises(TooManyStates):
        compile_patterns(patterns)


@pytest.mark.parametrize("limit", ["MAX_STATES", "MAX_STEPS"])
def test_fqdn_patterns_exceeding_automaton_limits_are_rejected(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(automaton, limit, 10)
    with pytest.raises(TooManyStates):
        compile_patterns(f"*{letter}*.test" for letter in "abcdefghij")
