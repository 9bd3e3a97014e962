//! `ratify`: operates a Ratified transaction coordinator from the shell.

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
    args::{Cli, Command, Global},
    failure::{Exit, Failure},
    output::Out,
};

/// Has the token, if no file does: never an argument, which everybody on the host can read.
const TOKEN: &str = "RATIFY_TOKEN";

fn main() -> ExitCode {
    let Cli { global, command } = Cli::parse();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Exit::Failed, format!("cannot start the async runtime: {e}")).end(),
    };
    match runtime.block_on(run(&global, command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.end(),
    }
}

async fn run(global: &Global, command: Command) -> Result<(), Failure> {
    let out = Out::new(global.output);
    if let Command::Completions { shell } = command {
        return commands::completions::completions(out, shell);
    }
    // A call on its own shares its request with nobody.
    let mut options = ApiOptions::default().call_deadline(global.timeout).request_timeout(global.timeout).gather(false);
    options.credential = match &global.token_file {
        Some(file) => Some(Credential::token_file(file)),
        None => env::var_os(TOKEN).map(|_| Credential::token_env(TOKEN)),
    };
    options.tls = tls(global)?;
    let api = &CoordinatorApi::with_options(&global.url, options)?;
    match command {
        Command::Status => commands::status::status(api, &out, &global.url).await,
        Command::Stuck(which) => commands::stuck::stuck(api, &out, &which).await,
        Command::Clients { prefix, sink, limit } => commands::clients::clients(api, &out, (prefix, sink), limit).await,
        Command::Txns(which) => commands::txns::txns(api, &out, which).await,
        Command::Show { client, txn } => commands::show::show(api, &out, &client, txn).await,
        Command::Outcome { client, txn } => commands::outcome::outcome(api, &out, &client, txn).await,
        Command::Decisions { participant, limit } => {
            commands::decisions::decisions(api, &out, &participant, limit).await
        }
        Command::Participants { prefix, limit } => commands::participants::participants(api, &out, prefix, limit).await,
        Command::Config => commands::config::config(api, &out).await,
        Command::Register { client } => commands::register::register(api, &out, &client).await,
        Command::Resolve(resolve) => commands::resolve::resolve(api, &out, resolve).await,
        Command::Forget { client, consent } => commands::forget::forget(api, &out, &client, &consent).await,
        Command::Accept { client, consent } => commands::accept::accept(api, &out, &client, &consent).await,
        Command::Backup { file, state } => commands::backup::backup(api, &out, &file, &state).await,
        Command::Retire { participant, consent } => commands::retire::retire(api, &out, &participant, &consent).await,
        Command::Reinstate { participant, consent } => {
            commands::reinstate::reinstate(api, &out, &participant, &consent).await
        }
        Command::Audit { limit, follow: false, after } => commands::audit::audit(api, &out, after, limit).await,
        Command::Audit { limit, follow: true, after } => commands::audit::follow(api, &out, after, limit).await,
        Command::Watch { prefix } => commands::watch::events(api, &out, prefix).await,
        Command::Top { every } => commands::top::top(api, &out, &global.url, every).await,
        Command::Completions { .. } => Ok(()),
    }
}

fn tls(global: &Global) -> Result<Tls, Failure> {
    let tls = global.ca.as_ref().map_or_else(Tls::default, |ca| Tls::default().add_ca(ca));
    // Checked here because clap's `requires` does not see a global flag on the other side of the subcommand.
    match (&global.cert, &global.key) {
        (Some(cert), Some(key)) => Ok(tls.identity(cert, key)),
        (None, None) => Ok(tls),
        _ => Err(Failure::new(Exit::Usage, "--cert and --key (RATIFY_CERT and RATIFY_KEY) must be set together")),
    }
}
