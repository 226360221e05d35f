"""Traces drops of a pod's packets anywhere in the kernel, with a bcc probe on ``kfree_skb``."""
