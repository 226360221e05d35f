"""The former place of the local cluster, which is now in the package ``laboratory``."""
