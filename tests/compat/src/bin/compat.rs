//! Runs the programs of earlier releases, which `build-release` has put into `DIR`.
//!
//! * `compat generate DIR [NAME...]` writes the fixtures that do not exist yet.
//! * `compat campaign DIR [NAME...]` upgrades interrupted jobs and a live cluster, using 1,700 rows of the earthquake
//!   data.
//! * `compat takeover DIR [NAME...]` replaces running jobs of 0.3.0 and later that commit directly, and starts the old
//!   program again.
//! * `compat migrate DIR [WORD...]` migrates running jobs of 0.8.0 to the commit row.
//!
//! A name selects a release or a backend, as in `ad0744ae postgres`. Words select trials, as in `tables kills`.

use std::{env, error::Error, io, path::Path};

use ratified_compat::{Api, Backend, Programs, Release, Scenario, migrate, rolling_upgrade};

const FIXTURE_ROWS: usize = 20;
/// Divides into equal transactions. A job whose input has no end commits only full ones before it is stopped.
const CAMPAIGN_ROWS: usize = 1700;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match env::args().collect::<Vec<_>>().as_slice() {
        [_, command, dir, names @ ..] if command == "generate" => generate(Path::new(dir), names).await,
        [_, command, dir, names @ ..] if command == "campaign" => campaign(Path::new(dir), names, &current()?).await,
        [_, command, dir, names @ ..] if command == "takeover" => take_over(Path::new(dir), names, &current()?).await,
        [_, command, dir, words @ ..] if command == "migrate" => {
            let old = Programs::in_dir(&Path::new(dir).join(Release::Ninth.commit()));
            let failed = migrate(&old, &current()?, words).await;
            if !failed.is_empty() {
                return Err(format!("these trials failed: {}", failed.join(", ")).into());
            }
        }
        _ => return Err("usage: compat generate|campaign|takeover|migrate DIR [NAME...]".into()),
    }
    Ok(())
}

fn current() -> io::Result<Programs> {
    Ok(Programs::in_dir(&env::current_exe()?.with_file_name("")))
}

fn is_release(name: &str) -> bool {
    Release::ALL.iter().any(|release| release.commit() == name)
}

/// The named releases, or all if none is named.
fn releases(names: &[String]) -> impl Iterator<Item = Release> {
    let takes_all = !names.iter().any(|name| is_release(name));
    Release::ALL.into_iter().filter(move |release| takes_all || names.iter().any(|name| name == release.commit()))
}

/// The named backends, or all if none is named.
fn backends(all: &[Backend], names: &[String]) -> impl Iterator<Item = Backend> {
    let takes_all = names.iter().all(|name| is_release(name));
    all.iter().copied().filter(move |backend| takes_all || names.contains(&format!("{backend:?}").to_lowercase()))
}

async fn take_over(dir: &Path, names: &[String], new: &Programs) {
    for release in releases(names).filter(|release| *release >= Release::Fourth) {
        let commit = release.commit();
        let old = Programs::in_dir(&dir.join(commit));
        let mut direct = vec![Backend::Kafka, Backend::Cdc, Backend::Sqlite, Backend::Pulsar];
        if release >= Release::Eighth {
            direct.push(Backend::Postgres);
        }
        if release >= Release::Ninth {
            direct.push(Backend::MariaDb);
        }
        for backend in backends(&direct, names) {
            let jobs = Scenario::take_over(release, backend, &old, new).await;
            println!("{commit}, {backend:?}: {jobs} running jobs were replaced, and finished exactly once");
        }
    }
}

async fn generate(dir: &Path, names: &[String]) {
    for release in releases(names) {
        for backend in backends(release.backends(), names).filter(|backend| !release.fixture(*backend).exists()) {
            let old = Programs::in_dir(&dir.join(release.commit()));
            Scenario::interrupt(release, backend, &old, FIXTURE_ROWS).await.save(&old);
            println!("wrote {}", release.fixture(backend).display());
        }
    }
}

async fn campaign(dir: &Path, names: &[String], new: &Programs) {
    for release in releases(names) {
        let commit = release.commit();
        let old = Programs::in_dir(&dir.join(release.commit()));
        for backend in backends(release.backends(), names) {
            for api in [Api::Original, Api::Named] {
                let jobs = Scenario::interrupt(release, backend, &old, CAMPAIGN_ROWS).await.resume(new, api).await;
                println!(
                    "{commit}, {backend:?}, {api:?} API: {jobs} killed jobs finished exactly once after the upgrade"
                );
            }
        }
        let mixed = Programs { job: old.job.clone(), ..new.clone() };
        for backend in backends(&[Backend::Local, Backend::Postgres], names) {
            let jobs =
                Scenario::interrupt(release, backend, &old, CAMPAIGN_ROWS).await.resume(&mixed, Api::Original).await;
            println!("{commit}, {backend:?}: {jobs} old jobs finished exactly once on the new coordinator");
        }
        if backends(release.backends(), names).any(|backend| backend == Backend::Etcd) {
            rolling_upgrade(release, &old, new).await;
            println!("{commit}: old jobs finished exactly once through a rolling upgrade and rollback");
        }
    }
}
