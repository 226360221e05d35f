"""The mapping by namespace behaves like a dictionary, and may change during an iteration."""

from services.kubernetes.api.namespaced import Namespaced


def test_an_iteration_yields_each_lasting_key_once_while_the_mapping_changes() -> None:
    objects, seen = Namespaced[int](), []
    objects.update({"a/x": 1, "b/x": 2, "a/y": 3, "a": 4})
    for key in objects:
        seen.append(key)
        objects.pop("b/x", None)
        objects["a/new"] = objects["c/new"] = 5
    assert seen == ["a/x", "a/y", "a"]
    assert objects == {"a/x": 1, "a/y": 3, "a": 4, "a/new": 5, "c/new": 5}
    assert (len(objects), objects.keys_in("a"), objects.keys_in("b")) == (5, ["a/x", "a/y", "a/new"], [])
