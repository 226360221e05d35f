from cilia.contracts.ids import Identity, Revision
from services.identity.gc_plan import Delete, Mark, Unmark, plan_round

A, B = Identity(300), Identity(301)


def revisions(**named: int) -> dict[Identity, Revision]:
    return {Identity(int(name[1:])): Revision(revision) for name, revision in named.items()}


def test_gc_deletes_identity_one_round_after_marking_it_unused() -> None:
    unused = revisions(i300=5)
    assert plan_round(unused=unused, marks={}, marks_before={}, known={A: "a;"}) == [Mark(A, Revision(5))]
    marks = revisions(i300=9)
    assert plan_round(unused=unused, marks=marks, marks_before={}, known={A: "a;"}) == []
    assert plan_round(unused=unused, marks=marks, marks_before=marks, known={A: "a;"}) == [Delete(A, Revision(9), "a;")]


def test_marking_identity_unused_again_restarts_gc_grace_period() -> None:
    steps = plan_round(
        unused=revisions(i300=5), marks=revisions(i300=12), marks_before=revisions(i300=9), known={A: "a;", B: "b;"}
    )
    assert steps == []


def test_gc_keeps_identity_in_use_even_if_marked_unused() -> None:
    marks = revisions(i300=9)
    assert plan_round(unused={}, marks=marks, marks_before=marks, known={A: "a;"}) == []


def test_gc_removes_unused_marker_of_nonexistent_identity() -> None:
    assert plan_round(unused={}, marks=revisions(i301=9), marks_before={}, known={A: "a;"}) == [Unmark(B, Revision(9))]
