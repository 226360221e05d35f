"""CRD schemas of Cilium's policies, and the parts from which all other schemas are built."""
