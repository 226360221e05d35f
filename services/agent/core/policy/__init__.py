"""Writes the policies of local pods to the BPF maps, and reports to the control plane when each
change is enforced.
"""
