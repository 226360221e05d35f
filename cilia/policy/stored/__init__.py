"""Rows of the cluster's tables, as the engine and explanations take them."""
