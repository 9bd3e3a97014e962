//! Lays out the message of a stop: the cause, and then each remedy that the program has on a line of its own.

use ratified_protocol::Escaped;

use super::with_job_flag;
use crate::job::definition::settings::Usage;

const NEEDS_COMMANDS: &str = "Other remedies need the job's commands: call run_cli() instead of run()";
const IMPLEMENT_RELOCATE: &str = "To continue from another position than the start, implement Source::relocate for \
    this source, and run the job again";
const USAGE: &str = "Append the command to the job's command line";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::job) enum Line {
    /// A remedy that needs no command.
    Plain(&'static str),
    /// A purpose or a condition, and its command.
    Command(String, &'static str),
    /// A sentence about commands.
    Commands(String),
    /// A remedy that needs `Source::relocate`.
    Move(Box<Line>),
    /// A remedy at a shared coordinator.
    Shared(&'static str),
    /// An option that replaces a command, for a program that has none.
    WithoutCommands(&'static str),
    /// For a program without commands.
    DeleteAll,
    /// For a process that ends with the error. A parked job retries by itself.
    AfterExit(&'static str),
}

impl Line {
    pub(in crate::job) fn command(purpose: &str, command: &'static str) -> Self {
        Self::Command(format!("{purpose},"), command)
    }

    /// Marks a remedy that needs `Source::relocate`.
    pub(super) fn moving(self) -> Self {
        Self::Move(Box::new(self))
    }

    /// The text for a program with commands.
    pub(in crate::job) fn text(&self) -> String {
        match self {
            Self::Plain(text) | Self::WithoutCommands(text) | Self::Shared(text) | Self::AfterExit(text) => {
                (*text).to_owned()
            }
            Self::Command(purpose, command) => format!("{purpose} use `{command}`"),
            Self::Commands(text) => text.clone(),
            Self::Move(line) => line.text(),
            Self::DeleteAll => String::new(),
        }
    }

    fn names_commands(&self) -> bool {
        matches!(self, Self::Command(..) | Self::Commands(_) | Self::Move(_))
    }

    pub(in crate::job) fn shown(&self, usage: &Usage) -> Option<String> {
        match self {
            Self::DeleteAll => usage.state_dir.as_ref().filter(|_| !usage.has_commands).map(|dir| {
                format!(
                    "To start over without the earlier output, delete {}, and delete the output directory or recreate \
                     the table",
                    dir.display()
                )
            }),
            Self::WithoutCommands(_) if usage.has_commands => None,
            Self::Shared(_) if usage.state_dir.is_some() => None,
            line => {
                (usage.has_commands || !line.names_commands()).then(|| with_job_flag(&line.text(), usage.job.as_ref()))
            }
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
        self.remedies.iter().any(|line| matches!(line, Line::Move(_)))
    }

    /// For a source that can only return to its start.
    pub(super) fn without_moves(mut self) -> Self {
        if self.needs_relocate() {
            self.remedies.retain(|line| !matches!(line, Line::Move(_)));
            self.remedies.push(Line::Plain(IMPLEMENT_RELOCATE));
        }
        self
    }

    /// The cause may quote a record, so it is escaped.
    pub(in crate::job) fn render(&self, usage: &Usage) -> String {
        let cause = self.cause_with_options.as_ref().filter(|_| !usage.has_commands).unwrap_or(&self.cause);
        let mut lines = vec![with_job_flag(cause, usage.job.as_ref())];
        lines.extend(self.remedies.iter().filter_map(|line| line.shown(usage)));
        if self.remedies.iter().any(Line::names_commands) {
            lines.push(match &usage.job {
                _ if !usage.has_commands => NEEDS_COMMANDS.to_owned(),
                Some(job) if !lines.iter().any(|line| line.contains(" --job ")) => format!("{USAGE}, with --job {job}"),
                _ => USAGE.to_owned(),
            });
        }
        Vec::from_iter(lines.iter().map(|line| Escaped(line).to_string())).join("\n  ")
    }

    /// For `status`, and for a job that parks.
    pub(in crate::job) fn on_one_line(&self) -> String {
        let usage = Usage { has_commands: true, ..Usage::default() };
        let remedies = self.remedies.iter().filter(|line| !matches!(line, Line::AfterExit(_)));
        let remedies = remedies.filter_map(|line| line.shown(&usage));
        Vec::from_iter([self.cause.clone()].into_iter().chain(remedies)).join(". ")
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
}
