"""Timeline: every version of the rows that verdicts depend on, and when it held."""
