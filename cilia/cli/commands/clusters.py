"""The ``--clusters`` option, which selects the mesh clusters whose objects a command lists."""

import argparse
from typing import Final, NamedTuple

from cilia.contracts.names import LABEL_IN_WORDS, is_label

ALL_CLUSTERS: Final = "all"


class Clusters(NamedTuple):
    """The value of ``--clusters``: names, or ``all``. If empty, only the local cluster is
    selected.
    """

    names: tuple[str, ...] = ()

    def has(self, remote: str, own: str) -> bool:
        """Return True if a row of the cluster ``remote`` is selected.

        An empty ``remote`` means the local cluster, whose name is ``own``.
        """
        return ALL_CLUSTERS in self.names or (remote or own) in (self.names or (own,))


def parse_clusters(text: str) -> Clusters:
    """Parse comma-separated cluster names."""
    for name in text.split(","):
        if not is_label(name):
            raise argparse.ArgumentTypeError(f"{name!r}: a cluster name must be {LABEL_IN_WORDS}")
    return Clusters(tuple(text.split(",")))


def add_clusters(parser: argparse.ArgumentParser) -> None:
    """Add ``--clusters``."""
    summary = f"mesh clusters to include, comma-separated, or '{ALL_CLUSTERS}' (default: this cluster)"
    parser.add_argument("--clusters", type=parse_clusters, default=Clusters(), metavar="NAMES", help=summary)
