"""SplitDict behaves like a dict before and after it splits."""

from random import Random

import pytest

from cilia.runtime.concurrency import split_dict


def test_partitioned_dict_behaves_like_builtin_dict_under_random_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(split_dict, "SPLIT_THRESHOLD", 20)
    split, model, random = split_dict.SplitDict[int, int](), dict[int, int](), Random(1)
    for value in range(300):
        added, removed = random.randrange(80), random.randrange(80)
        split[added] = model[added] = value
        assert split.take(removed) == model.pop(removed, None)
        assert (split, len(split), split.get(added), removed in split) == (model, len(model), model.get(added), False)
    for key in split:
        del split[key]
    assert not split
