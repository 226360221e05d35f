"""Named test suites: which exist, which of them CI runs, and a runner that reports on each."""
