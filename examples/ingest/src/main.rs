//! Loads CSV or JSON Lines files into a directory, exactly once.

fn main() {}
