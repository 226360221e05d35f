"""The mesh component, which exchanges state with other clusters, like Cilium's Cluster Mesh."""
