//! How fast it decides while backups are taken, next to when none is.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ratified::CoordinatorApi;
use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    client, median, single,
    table::{Aim, Figure},
};

/// Decisions per second with and without, one after the other in every round. A backup follows the other, so that there is
/// always one on its way.
pub(crate) async fn measure(round: Duration, rounds: u64) -> Vec<Figure> {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let api = client(&ratifyd.url(), false);
    let callers = single::callers(&api, "bench").await;
    single::decide_for(&callers, round).await;
    let (mut with, mut without, mut ratios, mut taken) = (Vec::new(), Vec::new(), Vec::new(), 0);
    for _ in 0..rounds {
        let usual = single::decide_for(&callers, round).await;
        let stop = Arc::new(AtomicBool::new(false));
        let backups = tokio::spawn(back_up(api.clone(), ratifyd.side_dir().join("store.rbk"), stop.clone()));
        let beside = single::decide_for(&callers, round).await;
        stop.store(true, Ordering::Relaxed);
        taken += backups.await.expect("backups end");
        with.push(beside);
        without.push(usual);
        ratios.push(beside / usual);
    }
    println!(
        "decisions while {taken} backups are taken, {} callers, {rounds} rounds of {round:?}, medians:",
        single::CALLERS
    );
    println!("  beside a backup        {:>9.0} decisions/s", median(with));
    println!("  alone                  {:>9.0} decisions/s", median(without));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.3}");
    vec![Figure::new("decisions beside a backup against alone", ratio, Aim::AtLeast(0.8))]
}

async fn back_up(api: CoordinatorApi, file: std::path::PathBuf, stop: Arc<AtomicBool>) -> u32 {
    let mut taken = 0;
    while !stop.load(Ordering::Relaxed) {
        api.backup_to(&file).await.expect("a backup");
        taken += 1;
    }
    taken
}
