//! The commands and flags of `ratify`, the operator's tool for a transaction coordinator, as clap parses them.
//!
//! Most commands name a *client* or a *participant*. A client is the name under which a job runs its transactions, like
//! Kafka's `transactional.id`. A participant, such as a sink, applies each commit or abort and acknowledges it.
//!
//! The doc comments on `Cli`, on variants and on fields are the text of `ratify --help`.

use std::{env, path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use humantime::parse_duration;
use ratified_protocol::{ParticipantName, Resolution, ShortText};
use ratified_runtime::{ClientName, TxnId, TxnState};

const EXIT_CODES_HELP: &str = "\
Exit codes:
  0  success
  1  other error, or `status` found the coordinator not ready
  2  usage error, or confirmation needs a terminal or --yes
  3  no response: a change may have taken effect, so run the same command again
  4  rejected: the state has changed or does not allow the request
  5  client, transaction or participant not found, or the outcome has expired
  6  authentication failed or permission denied
  7  `stuck --check` found stuck transactions
  8  cancelled at the prompt: nothing was changed";

/// Inspect a Ratified coordinator and resolve stuck transactions.
#[derive(Debug, Parser)]
#[command(name = "ratify", version, about, max_term_width = 100, after_help = EXIT_CODES_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The directories with job state that `ratify backup` copies together with the coordinator's store.
#[derive(Debug, Args)]
pub(crate) struct JobStateArgs {
    /// Copy this job's state directory to FILE.state. If the job runs its own coordinator there, back up that
    /// coordinator instead of --url. May be repeated.
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: Vec<PathBuf>,
    /// Copy the snapshots of jobs that use this directory as their state_store to FILE.state. May be repeated.
    #[arg(long, value_name = "DIR")]
    pub(crate) state_store: Vec<PathBuf>,
}

/// The flags that every command accepts.
#[derive(Debug, Args)]
pub(crate) struct GlobalArgs {
    /// Coordinator URL.
    #[arg(long, global = true, env = "RATIFY_URL", hide_env_values = true, default_value = "http://127.0.0.1:7117")]
    pub(crate) url: String,
    /// Output format. Use json in scripts.
    #[arg(long, short, global = true, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    /// File containing the bearer token. Defaults to the token in RATIFY_TOKEN.
    #[arg(long, global = true, env = "RATIFY_TOKEN_FILE", hide_env_values = true, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// CA certificates (PEM) to trust in addition to the system's.
    #[arg(long, global = true, env = "RATIFY_CA", hide_env_values = true, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Client certificate chain (PEM) for mutual TLS. Requires --key.
    #[arg(long, global = true, env = "RATIFY_CERT", hide_env_values = true, value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(long, global = true, env = "RATIFY_KEY", hide_env_values = true, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Timeout for each request, including retries.
    #[arg(long, global = true, default_value = "10s", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// The values of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show readiness, warnings and transaction counts.
    Status,
    /// List stuck transactions, oldest first, with their owners and next steps.
    Stuck(StuckArgs),
    /// List clients with their last commit and source position.
    Clients {
        /// Only names with this prefix.
        #[arg(long, conflicts_with = "sink")]
        prefix: Option<String>,
        /// Only the clients of this sink: NAME.0, NAME.1 ...
        #[arg(long, value_name = "NAME")]
        sink: Option<String>,
        #[arg(long, default_value_t = 100, value_name = "N", help = LIMIT_HELP)]
        limit: u32,
    },
    /// List unfinished transactions, or retained outcomes with --state committed or aborted.
    Txns(TxnsArgs),
    /// Show a client or one of its transactions.
    Show {
        /// Client name.
        client: ClientName,
        /// Transaction id. Omit it to show the client.
        txn: Option<TxnId>,
    },
    /// Print a transaction's outcome: COMMITTED or ABORTED.
    Outcome {
        /// Client name.
        client: ClientName,
        /// Transaction id.
        txn: TxnId,
    },
    /// List the decisions that a participant has not acknowledged, oldest first.
    Decisions {
        /// Participant name.
        participant: ParticipantName,
        #[arg(long, default_value_t = 100, value_name = "N", help = LIMIT_HELP)]
        limit: u32,
    },
    /// List participants with their pending acknowledgements and last poll.
    Participants {
        /// Only names with this prefix.
        #[arg(long)]
        prefix: Option<String>,
        #[arg(long, default_value_t = 100, value_name = "N", help = LIMIT_HELP)]
        limit: u32,
    },
    /// Show the coordinator's effective configuration.
    Config,
    /// Create the client of a new job whose sink cannot prove a first start. An existing client is left unchanged.
    Register {
        /// Client name, which is the job's name.
        client: ClientName,
    },
    /// Commit or abort a transaction whose job cannot finish it.
    Resolve(ResolveArgs),
    /// Permanently delete a client's outcomes and last position.
    Forget {
        /// Client name.
        client: ClientName,
        #[command(flatten)]
        action: ActionArgs,
    },
    /// Unblock a client after a restore from backup. Check its sink's contents first.
    Accept {
        /// Client name.
        client: ClientName,
        #[command(flatten)]
        action: ActionArgs,
    },
    /// Stop waiting for a participant that is gone for good. Its staged data is never published.
    Retire {
        /// Participant name.
        participant: ParticipantName,
        #[command(flatten)]
        action: ActionArgs,
    },
    /// Reactivate a retired participant.
    Reinstate {
        /// Participant name.
        participant: ParticipantName,
        #[command(flatten)]
        action: ActionArgs,
    },
    /// Back up the embedded or PostgreSQL store while the coordinator runs. With etcd, use `etcdctl snapshot save`.
    Backup {
        /// Backup file to write. It is replaced atomically.
        file: PathBuf,
        #[command(flatten)]
        state: JobStateArgs,
    },
    /// List recent operator actions in chronological order.
    Audit {
        #[arg(long, default_value_t = 100, value_name = "N", help = LIMIT_HELP)]
        limit: u32,
        /// Keep printing new actions; one per line with `--output json`.
        #[arg(long)]
        follow: bool,
        /// Start after this action number; 0 starts at the oldest. On a cluster, pass the `cursor` from `--output
        /// json`, such as 0:9,2:17.
        #[arg(long, value_name = "NUMBER")]
        after: Option<String>,
    },
    /// Stream transaction state changes; one per line with `--output json`.
    Watch {
        /// Only clients whose names have this prefix.
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Show a live view of the status and stuck transactions.
    Top {
        /// Refresh interval.
        #[arg(long, default_value = "2s", value_name = "TIME", value_parser = parse_duration)]
        every: Duration,
    },
    /// Print a shell completion script.
    Completions {
        /// Target shell.
        shell: Shell,
    },
}

const LIMIT_HELP: &str = "Maximum number of rows";

#[derive(Debug, Args)]
pub(crate) struct StuckArgs {
    /// Only transactions stuck for at least this long.
    #[arg(long, default_value = "1m", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) older_than: Duration,
    /// Only clients whose names have this prefix.
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    #[arg(long, default_value_t = 20, value_name = "N", help = LIMIT_HELP)]
    pub(crate) limit: u32,
    /// Exit with code 7 if any transaction is stuck.
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TxnsArgs {
    /// Only transactions in this state.
    #[arg(long, value_parser = parse_state)]
    pub(crate) state: Option<TxnState>,
    /// Only this client's transactions.
    #[arg(long)]
    pub(crate) client: Option<ClientName>,
    /// Only clients whose names have this prefix.
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Only transactions at least this old.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) older_than: Option<Duration>,
    #[arg(long, default_value_t = 100, value_name = "N", help = LIMIT_HELP)]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct ResolveArgs {
    /// Outcome to record.
    #[arg(value_enum)]
    pub(crate) outcome: Decision,
    /// Client name.
    #[arg(required_unless_present = "prefix")]
    pub(crate) client: Option<ClientName>,
    /// Transaction id.
    #[arg(required_unless_present = "prefix")]
    pub(crate) txn: Option<TxnId>,
    /// Resolve every PREPARED transaction of clients whose names have this prefix.
    #[arg(long, conflicts_with_all = ["client", "txn"], requires = "older_than", requires = "expect")]
    pub(crate) prefix: Option<String>,
    /// With --prefix: only transactions PREPARED for at least this long.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "prefix")]
    pub(crate) older_than: Option<Duration>,
    /// With --prefix: the expected number of matches. Nothing is changed if it differs.
    #[arg(long, value_name = "N", requires = "prefix", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) expect: Option<u32>,
    #[command(flatten)]
    pub(crate) action: ActionArgs,
}

/// The outcome that an operator forces with `ratify resolve`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Decision {
    /// Publish the staged data.
    Commit,
    /// Discard the staged data.
    Abort,
}

impl Decision {
    pub(crate) const fn resolution(self) -> Resolution {
        match self {
            Self::Commit => Resolution::Commit,
            Self::Abort => Resolution::Abort,
        }
    }

    /// Returns the word that the operator types to confirm this decision.
    pub(crate) const fn confirmation_word(self) -> &'static str {
        match self {
            Self::Commit => "COMMIT",
            Self::Abort => "ABORT",
        }
    }
}

/// The flags of an operator action: a change that the operator confirms and the audit log records.
#[derive(Debug, Args)]
pub(crate) struct ActionArgs {
    /// Reason, recorded in the audit log.
    #[arg(long, value_name = "TEXT", value_parser = parse_reason)]
    pub(crate) reason: ShortText,
    /// Operator name, recorded in the audit log. Defaults to the login name.
    #[arg(long, value_name = "NAME", env = "RATIFY_ACTOR", hide_env_values = true, value_parser = parse_text)]
    actor: Option<ShortText>,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Show the effect without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl ActionArgs {
    /// Returns the operator's name for the audit log: `--actor`, or else the login name. Under `sudo` that is the user
    /// who ran `sudo`. Returns `None` if the environment has no valid name.
    pub(crate) fn actor(&self) -> Option<ShortText> {
        if let Some(actor) = &self.actor {
            return Some(actor.clone());
        }
        let login_name = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|variable| env::var(variable).ok())?;
        ShortText::try_from(login_name).ok()
    }
}

fn parse_text(text: &str) -> Result<ShortText, String> {
    ShortText::try_from(text.to_owned()).map_err(|error| error.to_string())
}

fn parse_reason(text: &str) -> Result<ShortText, String> {
    if text.trim().is_empty() {
        Err("must not be empty; the reason is recorded in the audit log".to_owned())
    } else {
        parse_text(text)
    }
}

fn parse_state(text: &str) -> Result<TxnState, String> {
    let state = TxnState::ALL.into_iter().find(|state| state.as_str().eq_ignore_ascii_case(text));
    state.ok_or_else(|| format!("one of {}", TxnState::ALL.map(TxnState::as_str).join(", ")))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    fn parse_error(line: &str) -> String {
        Cli::try_parse_from(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn operator_action_requires_a_non_empty_reason() {
        // A missing reason and a blank one are both rejected. `p` is a participant's name.
        assert!(parse_error("ratify retire p").contains("--reason <TEXT>"));
        assert!(Cli::try_parse_from(["ratify", "retire", "p", "--reason", " "]).is_err());
        assert!(Cli::try_parse_from(["ratify", "retire", "p", "--reason", "gone"]).is_ok());
    }

    #[test]
    fn bulk_resolve_requires_a_prefix_and_a_bounded_expected_count() {
        // Without `--prefix`, the command must name one client and its transaction.
        assert!(parse_error("ratify resolve abort --reason x").contains("<CLIENT>"));
        // With `--prefix`, it must state how many transactions are expected to match.
        assert!(parse_error("ratify resolve abort --prefix orders. --reason x").contains("--expect <N>"));
        assert!(
            parse_error("ratify resolve abort c --prefix orders. --older-than 1m --expect 3 --reason x")
                .contains("--prefix")
        );
        assert!(
            parse_error("ratify resolve abort --prefix o --older-than 1m --expect 1001 --reason x")
                .contains("1..=1000")
        );
    }
}
