//! Adds `--job` to the commands in a message, for a program with several jobs.
//!
//! It works on the finished text, because connectors and stored errors name commands too, and do not know the program.

use ratified_protocol::ClientName;

/// `status` needs no `--job`.
const COMMANDS: [&str; 7] = ["accept", "pause", "redrive", "reset", "resume", "seek", "skip"];
/// Serde quotes a record's names after these words.
const QUOTING_WORDS: [&str; 3] = ["expected ", "field ", "variant "];

pub(in crate::job) fn with_job_flag(text: &str, job: Option<&ClientName>) -> String {
    let Some(job) = job else { return text.to_owned() };
    let mut addressed = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('`') {
        addressed.extend([before, "`"]);
        rest = after;
        if let Some((quoted, after)) = after.split_once('`')
            && needs_flag(quoted)
            && !QUOTING_WORDS.iter().any(|word| before.ends_with(word))
        {
            addressed.extend([quoted, " --job ", job.as_str(), "`"]);
            rest = after;
        }
    }
    addressed + rest
}

/// A command that ends with `--to` still lacks its value, which a flag must not displace.
fn needs_flag(quoted: &str) -> bool {
    let mut words = quoted.split(' ');
    words.next().is_some_and(|first| COMMANDS.contains(&first))
        && !quoted.ends_with(" --to")
        && words.all(|word| word != "--job")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_commands_get_the_flag_and_only_once() {
        let job = "a".parse().ok();
        for (text, expected) in [
            ("use `skip`, or `seek --to end`", "use `skip --job a`, or `seek --to end --job a`"),
            ("bad value x`y; use `skip`", "bad value x`y; use `skip --job a`"),
            ("missing field `skip`; see `status`", "missing field `skip`; see `status`"),
            ("give it to `seek --to`", "give it to `seek --to`"),
        ] {
            assert_eq!(with_job_flag(text, job.as_ref()), expected);
            assert_eq!(with_job_flag(expected, job.as_ref()), expected);
            assert_eq!(with_job_flag(text, None), text);
        }
    }
}
