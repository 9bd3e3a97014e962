//! Gives fuzzers access to the encoding of the pending file (`file_format.rs`). This is not part of the documented API.

use ratified_protocol::ClientName;

use super::{
    PendingContents,
    file_format::{decode_file, encode_file},
};

/// A decoded pending file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// The state after replaying all records.
    pub contents: PendingContents,
    /// The length of the valid prefix. Any bytes after it are a torn tail.
    pub end: usize,
    /// The same records, encoded again as a complete file.
    pub rewritten: Vec<u8>,
}

/// Decodes the pending file of `client`.
///
/// # Errors
/// The file is corrupt, belongs to another client, or has an unknown version.
pub fn read(bytes: &[u8], client: &ClientName) -> Result<Reading, String> {
    let decoded = decode_file(bytes, client).map_err(|error| format!("{error:?}"))?;
    let rewritten = encode_file(client, decoded.changes.iter().cloned());
    let mut contents = PendingContents::default();
    for change in decoded.changes {
        contents.apply(change);
    }
    Ok(Reading { contents, end: decoded.valid_length, rewritten })
}

/// Encodes a pending file with these contents.
pub fn write(client: &ClientName, contents: &PendingContents) -> Vec<u8> {
    encode_file(client, contents.to_changes())
}
