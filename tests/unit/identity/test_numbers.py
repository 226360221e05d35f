from random import Random

import pytest

from cilia.contracts.identities import Numbering, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import parse_labels
from cilia.runtime.errors import BadConfig
from services.identity.numbers import identity_range, pick_free_identity, reserved_identity


def test_every_identity_id_is_allocated_before_range_is_exhausted() -> None:
    numbers, taken, random = range(256, 300), set[Identity](), Random(1)
    for _ in numbers:
        number = pick_free_identity(numbers, taken, random)
        assert number is not None
        assert number not in taken
        taken.add(number)
    assert taken == set(numbers)
    assert pick_free_identity(numbers, taken, random) is None


@pytest.mark.parametrize("reserved", list(Reserved))
def test_single_reserved_label_maps_to_reserved_identity(reserved: Reserved) -> None:
    assert reserved_identity(parse_labels([reserved.label])) == Identity(reserved)


@pytest.mark.parametrize("labels", [["reserved:init", "k8s:app=web"], ["reserved:nonsense"], ["app=web"], []])
def test_label_set_other_than_single_reserved_label_has_no_reserved_identity(labels: list[str]) -> None:
    assert reserved_identity(parse_labels(labels)) is None


def test_cluster_allocates_identities_only_within_its_own_range() -> None:
    assert identity_range(Numbering(3), "") == range(0x30100, 0x40000)
    assert identity_range(Numbering(), "256-259") == range(256, 260)


@pytest.mark.parametrize("limits", ["1-300", "300-256", "256", "256-70000", "a-b", "-"])
def test_invalid_identity_range_is_rejected(limits: str) -> None:
    with pytest.raises(BadConfig, match="identities.*" + limits):
        identity_range(Numbering(), limits)


@pytest.mark.parametrize(
    ("numbering", "said"),
    [
        (Numbering(256), "'cluster_id' = 256"),
        (Numbering(-1), "'cluster_id' = -1"),
        (Numbering(16, 4), "'cluster_id' = 16 .* 0 to 15"),
        (Numbering(1, 13), "'cluster_id_bits' = 13"),
        (Numbering(1, 1), "'cluster_id_bits' = 1"),
    ],
)
def test_invalid_cluster_id_settings_are_rejected(numbering: Numbering, said: str) -> None:
    with pytest.raises(BadConfig, match=said):
        identity_range(numbering, "")
