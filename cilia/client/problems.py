"""Formats and classifies the errors that components return when they refuse a request. No I/O."""

from typing import Final

from cilia.contracts.messages import Problem, ProblemCode

INPUT_ERRORS: Final = (ProblemCode.INVALID, ProblemCode.NOT_FOUND)
"""Codes of the problems that the user's input causes."""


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
