//! Cargo requires a target. No test command selects a benchmark, so none builds the dependencies of this package.
