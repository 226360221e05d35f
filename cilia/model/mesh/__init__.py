"""Validation rules for the clusters of a mesh. No I/O.

=========  =======================================================================================
claims     checks one cluster's claims, such as its ID and networks, on their own
conflicts  finds conflicts between the claims of two clusters
=========  =======================================================================================
"""
