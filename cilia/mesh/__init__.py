"""Rules of a mesh of clusters, without I/O.

=========  =======================================================================================
claims     what no cluster may claim, whoever the others are
conflicts  what two clusters may not both claim
=========  =======================================================================================
"""
