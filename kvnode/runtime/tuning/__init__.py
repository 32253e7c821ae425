"""Performance optimizations that do not affect correctness. See "Built-in optimizations" in docs/reference/BENCHMARKS.md."""
