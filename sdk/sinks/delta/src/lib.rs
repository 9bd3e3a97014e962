//! An exactly-once append sink for Delta Lake tables.
