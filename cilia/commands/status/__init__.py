"""``cilia status``: all parts are asked (``survey``) and judged (``checks``, ``agents``)."""

from cilia.commands.status.command import add_parser as add_parser
