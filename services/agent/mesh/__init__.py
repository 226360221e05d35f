"""Other clusters of a mesh, as a node reaches them."""
