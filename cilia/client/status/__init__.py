"""Evaluates the health of a cluster, for ``cilia status`` and the web page.

:mod:`.fetch_report` collects the responses of all components and agents. :mod:`.evaluation` passes
them to the checks in the other modules, and returns a :class:`.print_explanation.StatusReport`.
"""
