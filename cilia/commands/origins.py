"""Origins of objects in lists (:mod:`cilia.contracts.origins`)."""

from collections.abc import Sequence

Row = Sequence[object]


def with_origins(columns: Sequence[str], rows: Sequence[tuple[Row, bool]]) -> tuple[Sequence[str], list[Row]]:
    """Return the columns and rows of a table, with their origins if some are from Kubernetes.

    Args:
        rows: Each with whether it is.
    """
    if not any(is_imported for _, is_imported in rows):
        return columns, [row for row, _ in rows]
    return (*columns, "origin"), [(*row, "kubernetes" if is_imported else "cilia") for row, is_imported in rows]
