//! The line protocol between a test and its child process. Commands go to the child's stdin, and events come from its
//! stdout. A point is a named step of the job, at which the parent can hold it: see [`Control`](crate::Control).

use std::{fmt, net::SocketAddr, str::FromStr};

use ratified::Committed;

/// A message from the parent to the child.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Block at the n-th pass of the named point, counted from this command.
    Arm(String, u32),
    /// Continue after blocking.
    Go,
}

/// A message from the child to the parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The coordinator is listening at this address.
    Listening(SocketAddr),
    /// The job is blocked at the point of this name.
    At(String),
    /// The job has passed the point of this name. Only a traced job reports this.
    Passed(String),
    /// The job has applied a commit that an earlier process left unfinished.
    Replayed(Committed),
    /// The job has reached the end of its input. The text is its summary.
    Done(String),
}

/// A line that is not a valid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidMessage;

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Arm(point, nth) => write!(f, "arm {point} {nth}"),
            Self::Go => f.write_str("go"),
        }
    }
}

impl FromStr for Command {
    type Err = InvalidMessage;
    fn from_str(line: &str) -> Result<Self, InvalidMessage> {
        let words: Vec<_> = line.split_whitespace().collect();
        match *words.as_slice() {
            ["arm", point, nth] => Ok(Self::Arm(point.to_owned(), nth.parse().map_err(|_| InvalidMessage)?)),
            ["go"] => Ok(Self::Go),
            _ => Err(InvalidMessage),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Listening(address) => write!(f, "listening {address}"),
            Self::At(point) => write!(f, "at {point}"),
            Self::Passed(point) => write!(f, "passed {point}"),
            Self::Replayed(Committed::Now) => f.write_str("replayed now"),
            Self::Replayed(Committed::Already) => f.write_str("replayed already"),
            Self::Done(summary) => write!(f, "done {summary}"),
        }
    }
}

impl FromStr for Event {
    type Err = InvalidMessage;
    fn from_str(line: &str) -> Result<Self, InvalidMessage> {
        if let Some(summary) = line.strip_prefix("done ") {
            return Ok(Self::Done(summary.to_owned()));
        }
        let words: Vec<_> = line.split_whitespace().collect();
        match *words.as_slice() {
            ["listening", address] => Ok(Self::Listening(address.parse().map_err(|_| InvalidMessage)?)),
            ["at", point] => Ok(Self::At(point.to_owned())),
            ["passed", point] => Ok(Self::Passed(point.to_owned())),
            ["replayed", "now"] => Ok(Self::Replayed(Committed::Now)),
            ["replayed", "already"] => Ok(Self::Replayed(Committed::Already)),
            _ => Err(InvalidMessage),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_invalid_lines_are_rejected() {
        for command in [Command::Arm("between-renames".to_owned(), 3), Command::Go] {
            assert_eq!(command.to_string().parse(), Ok(command));
        }
        let events = [
            Event::Listening(SocketAddr::from(([127, 0, 0, 1], 7117))),
            Event::At("begun".to_owned()),
            Event::Passed("out.Rename.1".to_owned()),
            Event::Replayed(Committed::Now),
            Event::Replayed(Committed::Already),
            Event::Done("10 5 3 2".to_owned()),
        ];
        for event in events {
            assert_eq!(event.to_string().parse(), Ok(event));
        }
        assert_eq!("at home alone".parse::<Event>(), Err(InvalidMessage));
        assert_eq!("arm begun".parse::<Command>(), Err(InvalidMessage));
    }
}
