"""Writes the resolved policies of local pods to the BPF maps, and acknowledges revisions."""
