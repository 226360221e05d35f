"""The ``--clusters`` option, which selects the mesh clusters whose objects a command lists."""

import argparse
from typing import Final, NamedTuple

from cilia.contracts.names import LABEL_IN_WORDS, is_label

EVERY: Final = "all"


class Clusters(NamedTuple):
    """Names of clusters, or ``all``; none: the cluster that is asked."""

    names: tuple[str, ...] = ()

    def has(self, remote: str, own: str) -> bool:
        """Tell whether a row of a remote cluster is wanted; without a name, one of ``own``."""
        return EVERY in self.names or (remote or own) in (self.names or (own,))


def parse_clusters(text: str) -> Clusters:
    """Read names with commas between them."""
    for name in text.split(","):
        if not is_label(name):
            raise argparse.ArgumentTypeError(f"{name!r}: a cluster name must be {LABEL_IN_WORDS}")
    return Clusters(tuple(text.split(",")))


def add_clusters(parser: argparse.ArgumentParser) -> None:
    """Add ``--clusters``."""
    summary = f"mesh clusters to include, comma-separated, or '{EVERY}' (default: this cluster)"
    parser.add_argument("--clusters", type=parse_clusters, default=Clusters(), metavar="NAMES", help=summary)
