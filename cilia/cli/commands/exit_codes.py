"""Converts a command's failure into an error message and an exit code."""

import argparse
import logging
import os
import sys
from typing import Final

from cilia.cli.commands.full_package import check_package
from cilia.cli.commands.output import inform, warn
from cilia.client.problems import INPUT_ERRORS, describe_problem
from cilia.contracts.messages import ProblemCode
from cilia.manifests.errors import PolicyError
from cilia.runtime.configuration.variables import describe_unknown_variables
from cilia.runtime.errors import Failure, Refused

EXIT_CODES: Final = {**dict.fromkeys(INPUT_ERRORS, 2), ProblemCode.BUSY: 3, ProblemCode.UNAVAILABLE: 3}
"""Exit codes for refused requests, by problem code. All other codes give 1."""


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
    except Refused as refused:
        return _fail(describe_problem(refused.problem), EXIT_CODES.get(refused.problem.code, 1))
    except Failure as failure:
        return _fail(str(failure), failure.exit_code)
    except PolicyError as error:
        return _fail(str(error), 2)
    except UnicodeEncodeError as error:
        return _fail(f"{error.object!a} cannot be encoded as {error.encoding}", 2)
    except BrokenPipeError:
        # The reader, such as head, has closed the pipe. Discard the buffered output, because Python
        # would otherwise print an error at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except OSError as error:  # for example a full disk, or a missing permission
        advice = "; this needs root" if isinstance(error, PermissionError) and os.geteuid() else ""
        return _fail(f"{f'{error.filename}: ' if error.filename else ''}{error.strerror or error}{advice}", 1)
    except KeyboardInterrupt:
        return 130


def _fail(text: str, code: int) -> int:
    inform(f"cilia: {text}")
    return code
