"""Generates the pages in docs/reference from the code and the Helm chart, one module per page.

``python -m tools.reference`` writes the pages. A unit test checks that they are current.
"""
