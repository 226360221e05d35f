"""Tests the model that derives a value's possible states from the responses that callers
received.
"""

from laboratory.simulation.world.register import Register


def test_what_was_given_up_may_be_until_a_later_request_is_answered() -> None:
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


def test_of_two_at_a_time_the_later_revision_counts() -> None:
    register = Register.of("old")
    first, second = register.begin("first"), register.begin("second")
    register.accept(second, 4)
    assert register.stored() == ["second", "first"]
    register.accept(first, 3)
    assert register.stored() == ["second"]


def test_what_was_refused_never_was() -> None:
    register = Register.of("old")
    register.refuse(register.begin("new"))
    assert register.stored() == register.in_force() == ["old"]


def test_a_restored_register_is_what_it_was_but_both_may_be_in_force() -> None:
    register = Register.of("old")
    new = register.begin("new")
    register.accept(new, 4)
    register.hold(new)
    again = register.restored(["old"])
    assert again.stored() == ["old"]
    assert again.in_force() == ["new", "old"]


def test_without_revisions_the_order_of_the_answers_counts() -> None:
    register = Register.of("old")
    for value in ("first", "second"):
        request = register.begin(value)
        register.follow(request)
        register.hold(request)
    assert register.stored() == register.in_force() == ["second"]
