"""Records one run of the benchmarks, and generates docs/performance/results.md from it."""
