//! Tables of rights, and the tokens that they know.

use std::{fs, path::PathBuf};

use ratified_coordinator::Config;
use ratified_protocol::encode_token;
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use crate::support::config;

/// A table of rights that grows.
pub(crate) struct Tokens {
    directory: TempDir,
    /// Entries, each with its token.
    entries: Vec<(String, String)>,
    drawn: u8,
}

impl Tokens {
    pub(crate) fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), entries: Vec::new(), drawn: 0 }
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.directory.path().join("tokens.toml")
    }

    /// Adds a caller with these fields. Returns its token.
    pub(crate) fn give(&mut self, fields: &str) -> String {
        self.drawn += 1;
        let token = encode_token(&[self.drawn; 32]);
        let hash: String =
            digest(&SHA256, token.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let entry = format!("[[token]]\nname = \"caller-{}\"\nsha256 = [\"{hash}\"]\n{fields}\n", self.drawn);
        self.entries.push((token.clone(), entry));
        token
    }

    /// Adds something else.
    pub(crate) fn add(&mut self, text: &str) {
        self.entries.push((String::new(), text.to_owned()));
    }

    /// Writes the file as the table is now.
    pub(crate) fn write(&self) {
        fs::write(self.file(), self.entries.iter().map(|(_, entry)| entry.as_str()).collect::<String>()).unwrap();
    }

    /// Takes back what was given with this token.
    pub(crate) fn take_back(&mut self, token: &str) {
        self.entries.retain(|(given, _)| given != token);
    }

    /// A configuration with the table as it is now.
    pub(crate) fn config(&self) -> Config {
        self.write();
        let mut config = config();
        config.token_file = Some(self.file());
        config
    }
}
