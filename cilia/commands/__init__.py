"""Short-lived clients: the ``cilia`` command, one module or room a noun (docs/cli.md).

Results go to stdout, everything else to stderr. Exit codes: 0 done; 1 the answer is no; 2 wrong
usage, name, setting or file; 3 something doesn't answer, or not in time.
"""
