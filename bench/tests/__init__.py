"""Tests of the benchmarks that need neither Weir nor a package."""
