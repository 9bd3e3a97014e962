//! Creates a token, for `ratifyd token`. The caller gets the token, and `token_file` gets only its hash.

use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use ratified_protocol::{CallerName, encode_token};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::token_file::token_hash_hex;

/// Generates a token and writes it to a new file with mode 600. Returns its `token_file` entry, with the permissions
/// that a job of this name needs.
///
/// # Errors
/// The file already exists, or cannot be written.
pub fn issue_token(name: &CallerName, out: &Path) -> io::Result<String> {
    let mut random = [0; 32];
    SystemRandom::new()
        .fill(&mut random)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    let token = encode_token(&random);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(out)?;
    writeln!(file, "{token}")?;
    file.sync_all()?;
    let hash = token_hash_hex(&token);
    Ok(format!(
        "[[token]]\nname = \"{name}\"\nsha256 = [\"{hash}\"]\n# Permissions for a job of this name. Optional: \
         read, enlist, apply and operate (name patterns),\n# metrics and admin (true or false), and expires = \
         2027-01-31T00:00:00Z.\nwrite = [\"{name}\", \"{name}.*\"]\n"
    ))
}
