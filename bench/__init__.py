"""Measures the `weir` binary from outside. README.md describes the suites."""
