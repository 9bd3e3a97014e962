//! Classifies and compares local files by their bytes. An unreadable file matches nothing here, and its job reports the
//! error.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _},
    path::Path,
};

use crate::kinds::Kind;

fn first_bytes(file: &Path) -> Option<[u8; 4]> {
    let mut start = [0; 4];
    File::open(file).and_then(|mut file| file.read_exact(&mut start)).ok().map(|()| start)
}

pub(crate) fn is_parquet(file: &Path) -> bool {
    first_bytes(file) == Some(*b"PAR1") || Kind::of(&file.to_string_lossy()) == Some(Kind::Parquet)
}

/// Returns whether this is a `.json` file with indented objects, which may only describe the other files.
pub(crate) fn is_json_document(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json")
        && matches!(first_bytes(file), Some([b'{', b'\r' | b'\n', ..]))
}

/// Returns whether `file` starts with all bytes of `original`.
pub(crate) fn starts_with(file: &Path, original: &Path) -> bool {
    let compare = || -> io::Result<bool> {
        let mut file = File::open(file)?;
        let mut original = BufReader::new(File::open(original)?);
        let mut found = Vec::new();
        while let expected @ [_, ..] = original.fill_buf()? {
            found.resize(expected.len(), 0);
            file.read_exact(&mut found)?;
            if found != expected {
                return Ok(false);
            }
            original.consume(found.len());
        }
        Ok(true)
    };
    compare().unwrap_or(false)
}
