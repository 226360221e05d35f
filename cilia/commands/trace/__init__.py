"""``cilia trace``: shows packet drops anywhere in the kernel, using ``cilia/datapath/drops``."""

from cilia.commands.trace.command import add_parser as add_parser
