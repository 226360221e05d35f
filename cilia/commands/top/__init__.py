"""``cilia top``: flows, drops and bytes a second by workload, live."""

from cilia.commands.top.command import add_parser as add_parser
