//! The policy for fields that a table lacks.

/// What a table sink does with a field that has no column, as when a producer starts to send a new one.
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
