//! Prints responses to stdout, as JSON or as text according to `--output`. Warnings, prompts and errors go to stderr.

use std::io::{self, Write as _};

use serde::Serialize;

use crate::{
    args::OutputFormat,
    failure::{Exit, Failure},
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Printer {
    format: OutputFormat,
}

impl Printer {
    pub(crate) const fn new(format: OutputFormat) -> Self {
        Self { format }
    }

    pub(crate) fn is_json(self) -> bool {
        self.format == OutputFormat::Json
    }

    /// Prints a command's whole result, as indented JSON or as the text from `to_text`, which ends with a newline.
    pub(crate) fn print<T: Serialize>(self, response: &T, to_text: impl FnOnce(&T) -> String) -> Result<(), Failure> {
        let text = match self.format {
            OutputFormat::Json => serde_json::to_string_pretty(response).map_err(json_failure)? + "\n",
            OutputFormat::Table => to_text(response),
        };
        self.print_raw(&text)
    }

    /// Prints one item of a stream on one line, as compact JSON or as the text from `to_text`, and adds the newline.
    pub(crate) fn print_line<T: Serialize>(self, item: &T, to_text: impl FnOnce(&T) -> String) -> Result<(), Failure> {
        let line = match self.format {
            OutputFormat::Json => serde_json::to_string(item).map_err(json_failure)?,
            OutputFormat::Table => to_text(item),
        };
        self.print_raw(&(line + "\n"))
    }

    /// Prints `text` unchanged in either format. A closed pipe, as with `| head`, ends the command with exit code 0.
    pub(crate) fn print_raw(self, text: &str) -> Result<(), Failure> {
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
        written.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::silent(Exit::Success),
            _ => Failure::new(Exit::Failed, format!("cannot write the output: {error}")),
        })
    }
}

fn json_failure(error: serde_json::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot serialize the response as JSON: {error}"))
}
