//! Whole-process benchmarks against other tools.
