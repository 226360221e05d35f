"""``cilia top``: shows live rates of flows, drops and bytes for each workload."""

from cilia.cli.commands.top.command import add_parser as add_parser
