"""The ``cilia`` CLI, with one module or package per command (docs/reference/cli.md).

Results go to stdout, everything else to stderr. Exit codes: 0 success; 1 negative result; 2 invalid
usage, name, setting or file; 3 a dependency is unavailable or timed out.
"""
