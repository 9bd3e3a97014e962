//! Runs the programs of earlier releases, which `build-release` has put into `DIR`.
//!
//! * `compat generate DIR [NAME...]` writes the fixtures that do not exist yet, or only those of them that are named.
//! * `compat campaign DIR` upgrades interrupted jobs and a live cluster, using the whole earthquake data.
//! * `compat takeover DIR [RELEASE...]` replaces running jobs of 0.3.0 and later that commit directly, and starts the old program again.

use std::{env, error::Error, io, path::Path};

use ratified_compat::{Api, Backend, Programs, Release, Scenario, rolling_upgrade};

const FIXTURE_ROWS: usize = 20;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match env::args().collect::<Vec<_>>().as_slice() {
        [_, command, dir, names @ ..] if command == "generate" => generate(Path::new(dir), names).await,
        [_, command, dir] if command == "campaign" => campaign(Path::new(dir), &current()?).await,
        [_, command, dir, commits @ ..] if command == "takeover" => {
            take_over(Path::new(dir), commits, &current()?).await
        }
        _ => return Err("usage: compat generate DIR [NAME...], or compat campaign|takeover DIR".into()),
    }
    Ok(())
}

fn current() -> io::Result<Programs> {
    Ok(Programs::in_dir(&env::current_exe()?.with_file_name("")))
}

async fn take_over(dir: &Path, commits: &[String], new: &Programs) {
    for release in [Release::Fourth, Release::Fifth, Release::Sixth, Release::Seventh] {
        let commit = release.commit();
        if !commits.is_empty() && !commits.iter().any(|named| named == commit) {
            continue;
        }
        let old = Programs::in_dir(&dir.join(commit));
        for backend in [Backend::Kafka, Backend::Cdc, Backend::Sqlite, Backend::Pulsar] {
            let jobs = Scenario::take_over(release, backend, &old, new).await;
            println!("{commit}, {backend:?}: {jobs} running jobs were replaced, and finished exactly once");
        }
    }
}

async fn generate(dir: &Path, names: &[String]) {
    let is_named = |backend: Backend| names.is_empty() || names.contains(&format!("{backend:?}").to_lowercase());
    for release in Release::ALL {
        for &backend in
            release.backends().iter().filter(|backend| is_named(**backend) && !release.fixture(**backend).exists())
        {
            let old = Programs::in_dir(&dir.join(release.commit()));
            Scenario::interrupt(release, backend, &old, FIXTURE_ROWS).await.save(&old);
            println!("wrote {}", release.fixture(backend).display());
        }
    }
}

async fn campaign(dir: &Path, new: &Programs) {
    for release in Release::ALL {
        let (commit, old) = (release.commit(), Programs::in_dir(&dir.join(release.commit())));
        for &backend in release.backends() {
            for api in [Api::Original, Api::Named] {
                let jobs = Scenario::interrupt(release, backend, &old, usize::MAX).await.resume(new, api).await;
                println!(
                    "{commit}, {backend:?}, {api:?} API: {jobs} killed jobs finished exactly once after the upgrade"
                );
            }
        }
        let mixed = Programs { job: old.job.clone(), ..new.clone() };
        for backend in [Backend::Local, Backend::Postgres] {
            let jobs =
                Scenario::interrupt(release, backend, &old, usize::MAX).await.resume(&mixed, Api::Original).await;
            println!("{commit}, {backend:?}: {jobs} old jobs finished exactly once on the new coordinator");
        }
        if release.backends().contains(&Backend::Etcd) {
            rolling_upgrade(release, &old, new).await;
            println!("{commit}: old jobs finished exactly once through a rolling upgrade and rollback");
        }
    }
}
