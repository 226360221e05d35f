"""Drops of a pod's packets anywhere in the kernel, traced at ``kfree_skb`` by bcc."""
