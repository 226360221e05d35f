"""Creates, restores and deletes the endpoints (pods) of this node."""
