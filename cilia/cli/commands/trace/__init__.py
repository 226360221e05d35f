"""``cilia trace``: shows packet drops anywhere in the kernel, using
``cilia/kernel/datapath/drops``.
"""

from cilia.cli.commands.trace.command import add_parser as add_parser
