"""``cilia identity``: lists the numeric security identities and their labels."""

import argparse

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_group, add_listing, add_scope, add_selector, one_or_all
from cilia.cli.commands.session import with_session
from cilia.client.session import Session
from cilia.contracts.identities import Reserved, is_reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAME_OF_NAMESPACE, NAMESPACE, NAMESPACE_LABELS, cluster_in, cluster_label
from cilia.contracts.tables import IDENTITIES
from cilia.runtime.errors import Unknown

_IN_NAMESPACE = f"k8s:{NAMESPACE}="


class IdentityView(Struct, frozen=True):
    """A row of ``cilia identity list``."""

    identity: Identity
    labels: tuple[str, ...]
    reserved: bool

    @property
    def namespace(self) -> str:
        """The namespace of the identity's pods; empty if it is not an identity of pods."""
        return next((each.removeprefix(_IN_NAMESPACE) for each in self.labels if each.startswith(_IN_NAMESPACE)), "")

    @property
    def cluster(self) -> str:
        """The remote cluster that the identity belongs to; empty for the local cluster."""
        return cluster_in(self.labels)

    @property
    def short_labels(self) -> str:
        """Labels without those that only name its namespace or its cluster."""
        implied = (_IN_NAMESPACE, f"k8s:{NAMESPACE_LABELS}{NAME_OF_NAMESPACE}=", cluster_label(""))
        return ",".join(each.removeprefix("k8s:") for each in self.labels if not each.startswith(implied))


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = "  cilia identity list -n shop -l app=web\n  cilia identity get 4711\n"
    for parser in add_listing(
        add_group(commands, "identity"), with_session(show_identities), IdentityView, "list identities", examples
    ):
        add_scope(parser)
        add_selector(parser)


async def read_identities(session: Session) -> dict[str, IdentityView]:
    """Return all identities, keyed by their ID as a string. Reserved identities come first."""
    labels: dict[Identity, tuple[str, ...]] = {Identity(each.value): (each.label,) for each in Reserved}
    labels |= {number: row.labels for number, row in (await session.read(IDENTITIES)).items()}
    return {str(number): IdentityView(number, labels[number], is_reserved(number)) for number in sorted(labels)}


async def show_identities(arguments: argparse.Namespace, session: Session) -> None:
    """Print the table of identities."""
    known = await read_identities(session)
    for name in arguments.names:
        if name not in known:
            raise Unknown("identity", name)
    print_identities(arguments, [known[name] for name in arguments.names or known])


def print_identities(arguments: argparse.Namespace, views: list[IdentityView]) -> None:
    """Print the identities that match ``-n`` and ``-l``."""
    views = [
        each
        for each in views
        if arguments.namespace in (None, each.namespace) and arguments.selector.selects(each.labels)
    ]
    if arguments.output.is_data:
        arguments.output.data(one_or_all(arguments, views))
        return
    columns = ("identity", "cluster", "namespace", "labels")
    rows = [(view.identity, view.cluster or "-", view.namespace or "-", view.short_labels or "-") for view in views]
    if any(view.cluster for view in views):
        arguments.output.table(columns, rows, empty="no identities")
    else:
        arguments.output.table((columns[0], *columns[2:]), [(row[0], *row[2:]) for row in rows], empty="no identities")
