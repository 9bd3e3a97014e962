//! The child process of the fault tests. `job job SPEC` runs a job that writes files. `job participant SPEC` runs a
//! participant, which joins another process's transactions. `SPEC` is a `JobSpec` in JSON.

use std::{env, process::ExitCode};

use ratified_crash::job;
use ratified_tests::participant;

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let args: Vec<_> = env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["job", spec] => job::main(spec, async |job| job.run_files().await).await,
        ["participant", spec] => job::exit(participant::run(spec).await),
        _ => job::exit(Err(format!("invalid arguments {args:?}; run cargo test -p ratified-tests instead").into())),
    }
}
