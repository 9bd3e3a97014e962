//! Confirmation of operator actions: `resolve`, `forget`, `accept`, `retire` and `reinstate`.
//!
//! 1. The command sends its request as a dry run, and the coordinator returns a preview of the effect.
//! 2. With `--dry-run`, or if the action would change nothing, the preview is printed and the command ends.
//! 3. Otherwise the operator reads the preview and types a confirmation word, such as `ABORT`. `--yes` skips this.
//! 4. The command sends the real request, which the coordinator validates again.

use std::io::{self, IsTerminal};

use ratified_protocol::Preview;
use serde::Serialize;

use crate::{
    args::ActionArgs,
    failure::{Exit, Failure},
    output::Printer,
    text::Table,
};

impl ActionArgs {
    /// Performs steps 2 and 3, and returns whether the command must send the real request.
    ///
    /// `preview` is the part of `dry_run_response` that describes the effect. The whole response is needed only for
    /// JSON output. `subject` names the client, transaction or participant. Fails if the preview is missing, stdin is
    /// not a terminal, or the operator does not confirm.
    pub(crate) fn confirm<T: Serialize>(
        &self,
        printer: Printer,
        dry_run_response: &T,
        preview: Option<&Preview>,
        subject: &str,
        confirmation_word: &str,
    ) -> Result<bool, Failure> {
        let Some(preview) = preview else {
            return Err(Failure::new(
                Exit::Failed,
                "the coordinator returned no dry-run preview, so nothing was changed; upgrade the coordinator",
            ));
        };
        let preview_text = format_preview(preview, subject, confirmation_word);
        if self.dry_run || !preview.changes() {
            printer.print(dry_run_response, |_| preview_text)?;
            return Ok(false);
        }
        self.prompt(&preview_text, confirmation_word)?;
        Ok(true)
    }

    /// Performs step 3: shows the preview on stderr, and fails unless the operator types the word. Case is ignored.
    pub(crate) fn prompt(&self, preview_text: &str, confirmation_word: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            let message =
                "cannot confirm without a terminal, so nothing was changed; preview with --dry-run, then pass --yes";
            return Err(Failure::new(Exit::Usage, message));
        }
        eprint!("{preview_text}\ntype {confirmation_word} to confirm: ");
        let mut typed = String::new();
        io::stdin().read_line(&mut typed).map_err(|error| Failure::new(Exit::Failed, format!("stdin: {error}")))?;
        if typed.trim().eq_ignore_ascii_case(confirmation_word) {
            return Ok(());
        }
        Err(Failure::new(Exit::Cancelled, "cancelled: nothing was changed"))
    }
}

fn format_preview(preview: &Preview, subject: &str, confirmation_word: &str) -> String {
    let table = Table::default()
        .with_row([confirmation_word, subject])
        .with_row(["current state", &preview.before.to_string()])
        .with_row(["new state", &preview.after.to_string()])
        .with_row(["effect", &preview.description]);
    table.to_string()
}
