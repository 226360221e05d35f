"""Converts a command's failure into an error message and an exit code."""

import argparse
import logging
import os
import sys

from cilia.cli.commands.full_package import check_package
from cilia.cli.commands.output import inform, warn
from cilia.client.problems import COMMAND_ERRORS, describe_failure
from cilia.runtime.configuration.variables import describe_unknown_variables


def run_command(arguments: argparse.Namespace) -> int:
    """Run a command, and return its exit code. Only unexpected exceptions print a traceback."""
    logging.basicConfig(level=logging.ERROR, format="%(message)s")
    for text in describe_unknown_variables(os.environ):
        warn(text)
    try:
        check_package(arguments)
        code = int(arguments.run(arguments) or 0)
        sys.stdout.flush()
        return code
    except BrokenPipeError:
        # The reader, such as head, has closed the pipe. Discard the buffered output, because Python
        # would otherwise print an error at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except COMMAND_ERRORS as error:
        text, code = describe_failure(error)
        inform(f"cilia: {text}")
        return code
    except KeyboardInterrupt:
        return 130
