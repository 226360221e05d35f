"""Formats and classifies the refusals of components, and the failures of commands."""

import os
from typing import Final

from cilia.contracts.messages import Problem, ProblemCode
from cilia.manifests.errors import PolicyError
from cilia.runtime.errors import Failure, Refused

INPUT_ERRORS: Final = (ProblemCode.INVALID, ProblemCode.NOT_FOUND)
"""Codes of the problems that the user's input causes."""
EXIT_CODES: Final = {**dict.fromkeys(INPUT_ERRORS, 2), ProblemCode.BUSY: 3, ProblemCode.UNAVAILABLE: 3}
"""Exit codes for refused requests, by problem code. All other codes give 1."""
COMMAND_ERRORS: Final = (Failure, PolicyError, UnicodeEncodeError, OSError)
"""The errors that end a command with one sentence instead of a traceback."""


def describe_problem(problem: Problem) -> str:
    """Return the message of a refusal, and add the invalid field and value if it lacks them."""
    if problem.value and problem.value not in problem.message.replace(",", "") + problem.message:
        return f"{problem.message} ({problem.field}: {problem.value!r})"
    is_in_object = problem.field.startswith(("spec.", "metadata.", "endpoints["))
    return (
        f"{problem.message} ({problem.field})"
        if is_in_object and problem.field not in problem.message
        else problem.message
    )


def describe_failure(error: Failure | PolicyError | UnicodeEncodeError | OSError) -> tuple[str, int]:
    """Return the message and the exit code of a command that ends with an error."""
    match error:
        case Refused():
            return describe_problem(error.problem), EXIT_CODES.get(error.problem.code, 1)
        case Failure():
            return str(error), error.exit_code
        case PolicyError():
            return str(error), 2
        case UnicodeEncodeError():
            return f"{error.object!a} cannot be encoded as {error.encoding}", 2
        case OSError():  # for example a full disk, or a missing permission
            advice = "; this needs root" if isinstance(error, PermissionError) and os.geteuid() else ""
            return f"{f'{error.filename}: ' if error.filename else ''}{error.strerror or error}{advice}", 1
