"""``cilia trace``: drops anywhere in the kernel, by the probe of ``cilia/datapath/drops``."""

from cilia.commands.trace.command import add_parser as add_parser
