//! Names the kind of a record's error for the log. The error's text may quote the record, and a log cannot be erased.

/// Phrases of parsers and databases. The log only ever gets the words of this list.
const KINDS: [&str; 22] = [
    "missing field",
    "unknown field",
    "duplicate field",
    "unknown variant",
    "invalid type",
    "invalid value",
    "invalid length",
    "invalid digit",
    "invalid input syntax",
    "expected value",
    "EOF while parsing",
    "trailing characters",
    "not UTF-8",
    "duplicate key",
    "Duplicate entry",
    "foreign key",
    "check constraint",
    "not-null constraint",
    "out of range",
    "too long",
    "deadlock",
    "timeout",
];

pub(in crate::job) fn kind_of(error: &str) -> &'static str {
    KINDS.into_iter().find(|kind| error.contains(kind)).unwrap_or("invalid record")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_value_is_kept() {
        assert_eq!(kind_of(r#"invalid type: string "pat@example.test", expected u32"#), "invalid type");
        assert_eq!(kind_of("unknown customer pat@example.test"), "invalid record");
    }
}
