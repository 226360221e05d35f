"""The ipam component, which registers nodes and grants them blocks of pod addresses."""
