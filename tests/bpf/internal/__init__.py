"""Services in the programs of pods: internal frontends."""
