"""Records one run of the benchmarks, and generates docs/performance.md from it."""
