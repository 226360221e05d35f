"""Classifies the values of Cilium's charts 1.17 to 1.20 that have no counterpart in Cilia's."""
