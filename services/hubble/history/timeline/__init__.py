"""Timeline: stores past versions of policies, identities, endpoints, nodes and prefixes.

Each version has its period of validity, so that ``cilia at`` can compute a past verdict.
"""
