"""Tests the model that derives a value's possible states from the responses that callers
received.
"""

from laboratory.simulation.world.register import Register


def test_consistency_model_allows_timed_out_write_until_later_write_succeeds() -> None:
    register = Register.of("old")
    late = register.begin("late")
    register.give_up(late)
    assert register.stored() == ["old", "late"]
    new = register.begin("new")
    register.accept(new, 5)
    assert register.stored() == ["new"]
    assert register.in_force() == ["old", "late", "new"]
    register.hold(new)
    assert register.in_force() == ["new"]


def test_consistency_model_orders_concurrent_writes_by_revision() -> None:
    register = Register.of("old")
    first, second = register.begin("first"), register.begin("second")
    register.accept(second, 4)
    assert register.stored() == ["second", "first"]
    register.accept(first, 3)
    assert register.stored() == ["second"]


def test_consistency_model_ignores_rejected_write() -> None:
    register = Register.of("old")
    register.refuse(register.begin("new"))
    assert register.stored() == register.in_force() == ["old"]


def test_consistency_model_allows_enforcing_old_or_new_value_after_etcd_restore() -> None:
    register = Register.of("old")
    new = register.begin("new")
    register.accept(new, 4)
    register.hold(new)
    again = register.restored(["old"])
    assert again.stored() == ["old"]
    assert again.in_force() == ["new", "old"]


def test_consistency_model_orders_writes_without_revision_by_response_order() -> None:
    register = Register.of("old")
    for value in ("first", "second"):
        request = register.begin(value)
        register.follow(request)
        register.hold(request)
    assert register.stored() == register.in_force() == ["second"]
