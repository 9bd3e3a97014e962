//! `ratify`: operates a Ratified transaction coordinator from the shell.
//!
//! The path of one command, `ratify resolve abort CLIENT TXN --reason TEXT`:
//!
//! 1. Parse. clap reads the command line (`args.rs`).
//! 2. Dispatch. `run` builds a client of the coordinator's HTTP API and calls the command (`commands/resolve.rs`).
//! 3. Preview. The command sends its request as a dry run, and the coordinator describes the effect.
//! 4. Confirm. The operator reads the preview and types `ABORT` (`confirm.rs`).
//! 5. Apply. The command sends the real request.
//! 6. Print. The response goes to stdout as JSON or as text (`output.rs`, `text.rs`).
//!
//! Read-only commands skip steps 3 and 4. An error becomes a message on stderr and an exit code (`failure.rs`).
//!
//! `commands/` has one file for each command. The commands that list items share `listing.rs`, and those that run until
//! they are interrupted share `polling.rs`.

mod args;
mod commands;
mod confirm;
mod failure;
mod listing;
mod output;
mod polling;
mod text;

use std::{env, process::ExitCode};

use clap::Parser;
use ratified_runtime::{ApiOptions, CoordinatorApi, Credential, Tls};

use self::{
    args::{Cli, Command, GlobalArgs},
    failure::{Exit, Failure},
    output::Printer,
};

/// The environment variable that holds the bearer token if no token file is set. No flag takes the token itself,
/// because every user of the host can read a process's arguments.
const TOKEN_VARIABLE: &str = "RATIFY_TOKEN";

fn main() -> ExitCode {
    let Cli { global, command } = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::new(Exit::Failed, format!("cannot start the async runtime: {error}")).report(),
    };
    match runtime.block_on(run(&global, command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

async fn run(global: &GlobalArgs, command: Command) -> Result<(), Failure> {
    let printer = Printer::new(global.output);
    // This command needs no coordinator, so invalid connection settings must not fail it.
    if let Command::Completions { shell } = command {
        return commands::completions::run(printer, shell);
    }
    let api = &api_client(global)?;
    match command {
        Command::Status => commands::status::run(api, printer, &global.url).await,
        Command::Stuck(args) => commands::stuck::run(api, printer, &args).await,
        Command::Clients { prefix, sink, limit } => commands::clients::run(api, printer, prefix, sink, limit).await,
        Command::Txns(args) => commands::txns::run(api, printer, &args).await,
        Command::Show { client, txn: Some(txn) } => commands::show::txn(api, printer, &client, txn).await,
        Command::Show { client, txn: None } => commands::show::client(api, printer, &client).await,
        Command::Outcome { client, txn } => commands::outcome::run(api, printer, &client, txn).await,
        Command::Decisions { participant, limit } => commands::decisions::run(api, printer, &participant, limit).await,
        Command::Participants { prefix, limit } => commands::participants::run(api, printer, prefix, limit).await,
        Command::Config => commands::config::run(api, printer).await,
        Command::Register { client } => commands::register::run(api, printer, &client).await,
        Command::Resolve(args) => commands::resolve::run(api, printer, &args).await,
        Command::Forget { client, action } => commands::forget::run(api, printer, &client, &action).await,
        Command::Accept { client, action } => commands::accept::run(api, printer, &client, &action).await,
        Command::Backup { file, state } => commands::backup::run(api, printer, &file, &state).await,
        Command::Retire { participant, action } => commands::retire::run(api, printer, &participant, &action).await,
        Command::Reinstate { participant, action } => {
            commands::reinstate::run(api, printer, &participant, &action).await
        }
        Command::Audit { limit, follow: false, after } => commands::audit::run(api, printer, after, limit).await,
        Command::Audit { limit, follow: true, after } => commands::audit::follow(api, printer, after, limit).await,
        Command::Watch { prefix } => commands::watch::run(api, printer, prefix).await,
        Command::Top { every } => commands::top::run(api, printer, &global.url, every).await,
        Command::Completions { .. } => Ok(()), // Handled above.
    }
}

fn api_client(global: &GlobalArgs) -> Result<CoordinatorApi, Failure> {
    // A command makes one call at a time, so request batching is turned off.
    let mut options =
        ApiOptions::default().call_deadline(global.timeout).request_timeout(global.timeout).batching(false);
    options.credential = match &global.token_file {
        Some(file) => Some(Credential::token_file(file)),
        None => env::var_os(TOKEN_VARIABLE).map(|_| Credential::token_env(TOKEN_VARIABLE)),
    };
    options.tls = tls_settings(global)?;
    Ok(CoordinatorApi::with_options(&global.url, options)?)
}

fn tls_settings(global: &GlobalArgs) -> Result<Tls, Failure> {
    let mut tls = Tls::default();
    if let Some(ca) = &global.ca {
        tls = tls.add_ca(ca);
    }
    // Checked here because clap's `requires` does not see a global flag on the other side of the subcommand.
    match (&global.cert, &global.key) {
        (Some(cert), Some(key)) => Ok(tls.identity(cert, key)),
        (None, None) => Ok(tls),
        _ => Err(Failure::new(Exit::Usage, "--cert and --key (RATIFY_CERT and RATIFY_KEY) must be set together")),
    }
}
