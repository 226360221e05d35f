"""Lists in flags and environment variables."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Struct

from cilia.bus.rpc.settings import format_value
from cilia.contracts.labels import parse_labels
from cilia.model.label_filter import read_label_filter
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig


class Config(Struct, frozen=True):
    labels: tuple[str, ...] = ()


def read(text: str) -> tuple[str, ...]:
    return load(Config, (), {"CILIA_LABELS": text}).labels


@pytest.mark.parametrize(
    ("text", "items"),
    [
        ("a, b,,c,", ("a", "b", "c")),
        ("[fd00::1]:53,[fd00::2]:53", ("[fd00::1]:53", "[fd00::2]:53")),
        ("[123]", ("[123]",)),
        ("k8s:!run-[0-9]{1,3},!a[^,]", ("k8s:!run-[0-9]{1,3}", "!a[^,]")),
        (r"a\(,b\)", (r"a\(", r"b\)")),
        (r' ["a,b", " \"c\"\n"]', ("a,b", ' "c"\n')),
        ("[]", ()),
    ],
)
def test_list_setting_accepts_comma_separated_values_or_json_array(text: str, items: tuple[str, ...]) -> None:
    assert read(text) == items


@pytest.mark.parametrize("text", ['["a", "b"', '["a", null]', '["a"],b', '["\udcff"]'])
def test_list_setting_rejects_malformed_json_array_instead_of_splitting_it(text: str) -> None:
    with pytest.raises(BadConfig, match="environment CILIA_LABELS"):
        read(text)


@given(st.lists(st.text('a,"[]{}()\\ \n', max_size=4), max_size=3))
def test_list_setting_round_trips_through_formatting_and_parsing(items: list[str]) -> None:
    assert read(format_value(items)) == tuple(items)


@pytest.mark.parametrize("text", ["k8s:!run-[0-9]{1,3}", '["k8s:!run-[0-9]{1,3}"]', '["k8s:app,k8s:tier"]'])
def test_comma_inside_label_filter_rule_does_not_filter_out_unrelated_labels(text: str) -> None:
    kept = read_label_filter(read(text)).identity_labels(parse_labels(["k8s:app=web", "k8s:run-12=x"]))
    assert kept == parse_labels(["k8s:app=web"])
