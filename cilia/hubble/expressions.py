"""Filters in the Common Expression Language, by Google's runtime: the extra ``cel``, of 60 MB."""

from collections.abc import Callable

from cilia.hubble.schema import POOL, Proto


def compile_expression(text: str) -> Callable[[Proto], bool]:
    """Return the test that an expression makes of ``_flow``; an error in it is no match.

    Raises:
        ValueError: It is no condition, or there is no runtime.
    """
    try:
        from cel_expr_python import cel
    except ImportError:
        raise ValueError("this server is installed without the extra 'cel'") from None
    environment = cel.NewEnv(POOL, variables={"_flow": cel.Type("flow.Flow")}, container="flow")
    try:
        expression = environment.compile(text)
    except RuntimeError as error:
        raise ValueError(str(error)) from None
    if expression.return_type() != cel.Type.BOOL:
        raise ValueError(f"{text!r} is neither true nor false")

    def holds(flow: Proto) -> bool:
        try:
            return expression.eval(data={"_flow": flow}).value() is True
        except RuntimeError:  # beyond its budget of iterations
            return False

    return holds
