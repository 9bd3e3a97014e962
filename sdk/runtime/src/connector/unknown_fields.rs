//! The policy for fields that a table lacks.

/// What a table sink does with a field that has no column, as when a producer starts to send a new one.
///
/// `Add` creates these columns:
///
/// | Values | Lake column | PostgreSQL column |
/// |---|---|---|
/// | Booleans | `boolean` | `boolean` |
/// | Integers | `long` | `bigint` |
/// | Floats, or floats and integers | `double` | `double precision` |
/// | Strings, including dates and decimals | `string` | `text` |
/// | Bytes | `binary` | `bytea` |
/// | Arrays and objects | A list or a struct, which can gain fields too | `jsonb` |
///
/// `Add` is safe under crashes and with several writers. A column stays even if its checkpoint is aborted, and its type
/// never changes. Each sink's `unknown_fields` describes its own limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnknownFields {
    /// Stops the job before the checkpoint commits, and names the field.
    #[default]
    Stop,
    /// Writes the record without the field.
    Ignore,
    /// Adds a nullable column when the field first has a value.
    Add,
    /// Rejects the record, which a job then treats as a dead letter.
    Reject,
}

impl UnknownFields {
    /// The end of an error about an unknown field, for authors of sinks.
    pub const REMEDY: &str = "add the column, or set unknown_fields to UnknownFields::Add or UnknownFields::Ignore";
}
