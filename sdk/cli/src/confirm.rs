//! Asking before anything is changed.

use std::io::{self, IsTerminal};

use ratified_runtime::protocol::Preview;
use serde::Serialize;

use crate::{
    args::Consent,
    failure::{Exit, Failure},
    output::Out,
    text::Table,
};

impl Consent {
    /// Whether to go on, by what a dry run has answered. If there is nothing to do, or nothing more than the dry run was
    /// wanted, that is printed.
    ///
    /// # Errors
    /// Nobody can be asked, or somebody said no.
    pub(crate) fn given<T: Serialize>(
        &self,
        out: Out,
        tried: &T,
        preview: Option<&Preview>,
        subject: &str,
        word: &str,
    ) -> Result<bool, Failure> {
        let Some(preview) = preview else {
            return Err(Failure::new(
                Exit::Failed,
                "the coordinator returned no dry-run preview, so nothing was changed; upgrade the coordinator",
            ));
        };
        let text = told(preview, subject, word);
        if self.dry_run || !preview.changes() {
            out.show(tried, |_| text)?;
            return Ok(false);
        }
        self.ask(&text, word)?;
        Ok(true)
    }

    /// Shows what is about to happen, and has its name typed.
    pub(crate) fn ask(&self, text: &str, word: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            let problem =
                "cannot confirm without a terminal, so nothing was changed; preview with --dry-run, then pass --yes";
            return Err(Failure::new(Exit::Usage, problem));
        }
        eprint!("{text}\ntype {word} to confirm: ");
        let mut typed = String::new();
        io::stdin().read_line(&mut typed).map_err(|e| Failure::new(Exit::Failed, format!("stdin: {e}")))?;
        if typed.trim().eq_ignore_ascii_case(word) {
            return Ok(());
        }
        Err(Failure::new(Exit::Declined, "cancelled: nothing was changed"))
    }
}

fn told(preview: &Preview, subject: &str, word: &str) -> String {
    let table = Table::default()
        .row([word, subject])
        .row(["current state", &preview.before.to_string()])
        .row(["new state", &preview.after.to_string()])
        .row(["effect", &preview.means]);
    table.to_string()
}
