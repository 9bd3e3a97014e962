//! Builds the coordinator's `token_file`, which lists the callers and their permissions.

use std::{fs, path::PathBuf};

use ratified_coordinator::Config;
use ratified_protocol::encode_token;
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use crate::support::config;

/// A token file in a temporary directory. Changes reach the disk only with [`Self::write`] or [`Self::config`].
pub(crate) struct Tokens {
    directory: TempDir,
    /// Pairs of a token and its TOML entry. The token is empty for an entry from [`Self::add`].
    entries: Vec<(String, String)>,
    issued: u8,
}

impl Tokens {
    pub(crate) fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), entries: Vec::new(), issued: 0 }
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.directory.path().join("tokens.toml")
    }

    /// Adds a caller named `caller-N` with these TOML fields, and returns its token.
    pub(crate) fn issue(&mut self, fields: &str) -> String {
        self.issued += 1;
        let token = encode_token(&[self.issued; 32]);
        let hash = hex::encode(digest(&SHA256, token.as_bytes()));
        let entry = format!("[[token]]\nname = \"caller-{}\"\nsha256 = [\"{hash}\"]\n{fields}\n", self.issued);
        self.entries.push((token.clone(), entry));
        token
    }

    /// Adds raw TOML, such as a `[[certificate]]` entry.
    pub(crate) fn add(&mut self, text: &str) {
        self.entries.push((String::new(), text.to_owned()));
    }

    /// Writes the current entries to the file.
    pub(crate) fn write(&self) {
        fs::write(self.file(), self.entries.iter().map(|(_, entry)| entry.as_str()).collect::<String>()).unwrap();
    }

    /// Removes the caller with this token.
    pub(crate) fn revoke(&mut self, token: &str) {
        self.entries.retain(|(entry_token, _)| entry_token != token);
    }

    /// Writes the file, and returns a configuration that uses it.
    pub(crate) fn config(&self) -> Config {
        self.write();
        let mut config = config();
        config.token_file = Some(self.file());
        config
    }
}
