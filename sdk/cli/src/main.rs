//! `ratify`: operates a Ratified transaction coordinator from the shell.

mod act;
mod args;
mod failure;
mod follow;
mod look;
mod output;
mod text;

use std::{env, process::ExitCode};

use clap::{CommandFactory, Parser};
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
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Cli::command(), "ratify", &mut script);
        return out.print(&String::from_utf8_lossy(&script));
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
        Command::Status => look::status(api, &out, &global.url).await,
        Command::Stuck(which) => look::stuck(api, &out, &which).await,
        Command::Clients { prefix, sink, limit } => look::clients(api, &out, (prefix, sink), limit).await,
        Command::Txns(which) => look::txns(api, &out, which).await,
        Command::Show { client, txn } => look::show(api, &out, &client, txn).await,
        Command::Outcome { client, txn } => look::outcome(api, &out, &client, txn).await,
        Command::Decisions { participant, limit } => look::decisions(api, &out, &participant, limit).await,
        Command::Participants { prefix, limit } => look::participants(api, &out, prefix, limit).await,
        Command::Config => look::config(api, &out).await,
        Command::Register { client } => act::register(api, &out, &client).await,
        Command::Resolve(resolve) => act::resolve(api, &out, resolve).await,
        Command::Forget { client, consent } => act::forget(api, &out, &client, &consent).await,
        Command::Accept { client, consent } => act::accept(api, &out, &client, &consent).await,
        Command::Backup { file, state } => look::backup(api, &out, &file, &state).await,
        Command::Retire { participant, consent } => act::retire(api, &out, &participant, &consent).await,
        Command::Reinstate { participant, consent } => act::reinstate(api, &out, &participant, &consent).await,
        Command::Audit { limit, follow: false, after } => look::audit(api, &out, after, limit).await,
        Command::Audit { limit, follow: true, after } => follow::audit(api, &out, after, limit).await,
        Command::Watch { prefix } => follow::events(api, &out, prefix).await,
        Command::Top { every } => follow::top(api, &out, &global.url, every).await,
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
