//! Checks whether the process that wrote a claim still runs. Only commands use this; exactly once does not need it.

use std::{
    collections::BTreeSet,
    fs,
    sync::{Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

/// The tokens of the claims that this process uses now.
static TOKENS: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

pub(crate) fn tokens() -> MutexGuard<'static, BTreeSet<u64>> {
    TOKENS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Liveness {
    Ended,
    /// It runs, or ran, on another host or in another container.
    Unknown,
    Running,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// The boot and the namespace in which `id` has a meaning.
    system: String,
    id: u32,
    /// Tells it from a later process with the same id.
    started: String,
}

impl Process {
    /// `None` without Linux's `/proc`. A process id alone proves nothing, because other machines can have the same host
    /// name. After a crash on such a system, a command needs `--force`, as it does after a crash on another host.
    pub(crate) fn this() -> Option<Self> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let system = format!("{} {}", boot.trim(), fs::read_link("/proc/self/ns/pid").ok()?.display());
        let id = std::process::id();
        Some(Self { system, id, started: start_time(id)? })
    }

    pub(crate) fn liveness(&self, token: u64) -> Liveness {
        let is_running = match Self::this() {
            Some(this) if this == *self => tokens().contains(&token),
            Some(this) if this.system == self.system => start_time(self.id).as_ref() == Some(&self.started),
            _ => return Liveness::Unknown,
        };
        if is_running { Liveness::Running } else { Liveness::Ended }
    }
}

/// `None` if the process has ended, also while it is a zombie.
fn start_time(id: u32) -> Option<String> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // The command name before these fields may contain anything. In proc(5), `state` is field 3 and `starttime` 22.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    fields.nth(18).map(str::to_owned)
}
