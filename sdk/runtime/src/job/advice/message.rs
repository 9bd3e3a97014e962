//! Lays out the message of a stop: the cause, and then each remedy that the program has on a line of its own.

use ratified_protocol::{ClientName, Escaped};

use crate::job::definition::settings::Usage;

const NEEDS_COMMANDS: &str = "Other remedies need the job's commands: call run_cli() instead of run()";
const IMPLEMENT_RELOCATE: &str = "To continue from another position than the start, implement Source::relocate for \
    this source, and run the job again";
const USAGE: &str = "Append the command to the job's command line";

/// One remedy. Its kind decides which programs show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::job) enum Line {
    /// A remedy that needs no command.
    Plain(&'static str),
    /// A command, after its purpose or its condition.
    Command { purpose: String, command: &'static str },
    /// A sentence about commands.
    AboutCommands(String),
    /// A remedy that needs `Source::relocate`.
    NeedsRelocate(Box<Line>),
    /// A remedy at a coordinator that runs outside the job.
    AtCoordinator(&'static str),
    /// An option that replaces a command, for a program that has none.
    WithoutCommands(&'static str),
    /// Deleting the state directory and the output, for a program without commands.
    DeleteAll,
    /// For a process that ends with the error. A parked job retries by itself.
    AfterExit(&'static str),
}

impl Line {
    pub(in crate::job) fn command(purpose: &str, command: &'static str) -> Self {
        Self::Command { purpose: format!("{purpose},"), command }
    }

    pub(super) fn needing_relocate(self) -> Self {
        Self::NeedsRelocate(Box::new(self))
    }

    fn needs_commands(&self) -> bool {
        matches!(self, Self::Command { .. } | Self::AboutCommands(_) | Self::NeedsRelocate(_))
    }

    /// Whether its text has a whole command, which names the job if it must.
    fn is_complete_command(&self) -> bool {
        match self {
            Self::NeedsRelocate(line) => line.is_complete_command(),
            line => matches!(line, Self::Command { .. }),
        }
    }

    /// `None` if the remedy is of no use to this program.
    pub(in crate::job) fn text(&self, usage: &Usage) -> Option<String> {
        match self {
            _ if self.needs_commands() && !usage.has_commands => None,
            Self::WithoutCommands(_) | Self::DeleteAll if usage.has_commands => None,
            Self::AtCoordinator(_) if usage.state_dir.is_some() => None,
            Self::Plain(text) | Self::WithoutCommands(text) | Self::AtCoordinator(text) | Self::AfterExit(text) => {
                Some((*text).to_owned())
            }
            Self::Command { purpose, command } => Some(format!("{purpose} use {}", usage.quote(command))),
            Self::AboutCommands(text) => Some(text.clone()),
            Self::NeedsRelocate(line) => line.text(usage),
            Self::DeleteAll => Some(format!(
                "To start over without the earlier output, delete {}, and delete the output directory or recreate the \
                 table",
                usage.state_dir.as_ref()?.display()
            )),
        }
    }
}

#[derive(Debug, Clone)]
pub(in crate::job) struct Message {
    pub(in crate::job) cause: String,
    /// The cause with the options that replace its commands, for a program that has none.
    pub(super) cause_with_options: Option<String>,
    pub(super) remedies: Vec<Line>,
}

impl Message {
    pub(in crate::job) fn new(cause: impl Into<String>, remedies: impl IntoIterator<Item = Line>) -> Self {
        Self { cause: cause.into(), cause_with_options: None, remedies: remedies.into_iter().collect() }
    }

    pub(in crate::job) fn needs_relocate(&self) -> bool {
        self.remedies.iter().any(|line| matches!(line, Line::NeedsRelocate(_)))
    }

    /// For a source that can only return to its start.
    pub(super) fn without_relocate(mut self) -> Self {
        if self.needs_relocate() {
            self.remedies.retain(|line| !matches!(line, Line::NeedsRelocate(_)));
            self.remedies.push(Line::Plain(IMPLEMENT_RELOCATE));
        }
        self
    }

    /// The cause may quote a record, so it is escaped.
    pub(in crate::job) fn render(&self, usage: &Usage) -> String {
        let cause = match &self.cause_with_options {
            Some(cause) if !usage.has_commands => cause,
            _ => &self.cause,
        };
        let mut lines = vec![cause.clone()];
        lines.extend(self.remedies.iter().filter_map(|line| line.text(usage)));
        if self.remedies.iter().any(Line::needs_commands) {
            lines.push(self.how_to_run_commands(usage));
        }
        Vec::from_iter(lines.iter().map(|line| Escaped(line).to_string())).join("\n  ")
    }

    fn how_to_run_commands(&self, usage: &Usage) -> String {
        match &usage.job {
            _ if !usage.has_commands => NEEDS_COMMANDS.to_owned(),
            Some(job) if !self.remedies.iter().any(Line::is_complete_command) => format!("{USAGE}, with --job {job}"),
            _ => USAGE.to_owned(),
        }
    }

    /// For `status`, and for a job that parks. `job` is its name, if its commands need that.
    pub(in crate::job) fn on_one_line(&self, job: Option<&ClientName>) -> String {
        let usage = Usage { has_commands: true, job: job.cloned(), state_dir: None };
        let remedies = self.remedies.iter().filter(|line| !matches!(line, Line::AfterExit(_)));
        let mut sentences = vec![self.cause.clone()];
        sentences.extend(remedies.filter_map(|line| line.text(&usage)));
        sentences.join(". ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_names_only_the_remedies_that_its_program_has() {
        let message =
            Message::new("bad\nrow", [Line::Plain("Fix it"), Line::command("To pass it", "skip"), Line::DeleteAll]);
        let usage = Usage { has_commands: true, job: "a".parse().ok(), state_dir: Some("a.state".into()) };
        let lines = |usage| Vec::from_iter(message.render(usage).lines().map(|line| line.trim().to_owned()));
        assert_eq!(lines(&usage)[..3], ["bad\\nrow", "Fix it", "To pass it, use `skip --job a`"]);
        let without = lines(&Usage { has_commands: false, ..usage.clone() });
        assert!(without[2].contains("delete a.state") && without[3] == NEEDS_COMMANDS, "{without:?}");
    }

    #[test]
    fn the_name_of_the_job_never_enters_a_cause_or_a_sentence() {
        let message = Message::new("bad value `skip`", [Line::AboutCommands("Give it to `seek --to`".to_owned())]);
        let usage = Usage { has_commands: true, job: "a".parse().ok(), state_dir: None };
        assert_eq!(
            message.render(&usage),
            format!("bad value `skip`\n  Give it to `seek --to`\n  {USAGE}, with --job a")
        );
    }
}
