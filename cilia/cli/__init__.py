"""The command line, and the local clusters that it runs."""
