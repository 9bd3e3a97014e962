//! Starts a broker on the data of an earlier one.

use std::{path::Path, process::Command};

use super::{LIGHT_JVM, Pulsar, SINGLE_BROKER};

impl Pulsar {
    /// Like [`start`](Self::start), on a copy of the directory `data` in the [`dir`](Self::dir) of an earlier broker.
    ///
    /// # Panics
    /// If the data cannot be copied, or the broker does not start.
    pub fn start_from(data: &Path, settings: &[&str]) -> Self {
        let new = Self::new(1, LIGHT_JVM);
        let copied = Command::new("cp").arg("-R").arg(data).arg(new.dir().join("data")).status().unwrap();
        assert!(copied.success(), "cannot copy {}", data.display());
        new.started(&[&[SINGLE_BROKER], settings].concat())
    }
}
