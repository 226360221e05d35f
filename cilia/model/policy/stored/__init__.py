"""Converts the cluster's stored policies, identities and endpoints into policy engine input."""
