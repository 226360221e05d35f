"""``cilia status``: shows the health of the cluster, as :mod:`cilia.client.status` evaluates it."""

from cilia.cli.commands.status.command import add_parser as add_parser
