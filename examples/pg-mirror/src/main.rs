//! Mirrors the tables of a publication into another PostgreSQL database.

fn main() {}
