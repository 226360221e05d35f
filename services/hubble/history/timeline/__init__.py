"""Timeline: every version of the rows that verdicts depend on, with its period of validity."""
