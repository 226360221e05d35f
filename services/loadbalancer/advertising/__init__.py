"""Derives what each node announces by L2 and BGP, and the conditions of those objects."""
