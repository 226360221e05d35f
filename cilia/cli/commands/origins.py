"""Adds a column to tables that shows whether each object was imported from Kubernetes."""

from collections.abc import Sequence

from cilia.cli.commands.output import Row


def with_origins(columns: Sequence[str], rows: Sequence[tuple[Row, bool]]) -> tuple[Sequence[str], list[Row]]:
    """Return a table's columns and rows, with the column ``origin`` if any row is from Kubernetes.

    Args:
        rows: Each row, and whether its object was imported from Kubernetes.
    """
    if not any(is_imported for _, is_imported in rows):
        return columns, [row for row, _ in rows]
    return (*columns, "origin"), [(*row, "kubernetes" if is_imported else "cilia") for row, is_imported in rows]
