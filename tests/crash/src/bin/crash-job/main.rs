//! The processes that the kill matrix starts: `crash-job job SPEC` and `crash-job serve --data-dir DIR --listen
//! ADDRESS`. `scripts/takeover-times` starts `crash-job service ARGUMENTS`.

#[cfg(feature = "postgres")]
mod service;
mod sinks;

use std::{env, path::Path, process::ExitCode};

use ratified_crash::{coordinator::serve, job};

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let args: Vec<_> = env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["job", spec] => job::main(spec, sinks::run).await,
        ["serve", "--data-dir", dir, "--listen", address] => {
            job::exit(async { Ok(serve(Path::new(dir), address.parse()?).await?) }.await)
        }
        #[cfg(feature = "postgres")]
        ["service", ..] => job::exit(service::run(&args).await),
        _ => job::exit(Err(format!("invalid arguments {args:?}; run cargo test -p ratified-crash instead").into())),
    }
}
