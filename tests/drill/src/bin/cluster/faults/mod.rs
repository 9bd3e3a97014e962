//! The kinds of fault in the cluster test, and their order for a random seed.
//!
//! The cluster has three coordinators (*nodes*) and three etcd members, one of which is the *leader*. The coordinators
//! divide their clients into *partitions*, each with one owner. The test's workload, the *prober*, has a client in each
//! partition that commits in a loop.
//!
//! * `coordinators.rs`: kills, pauses and restarts of coordinators, revoked leases and clock jumps.
//! * `etcd.rs`: kills and pauses of etcd's leader, a lost disk, an exhausted quota and compaction.
//! * `network.rs`: delayed and lost messages between coordinators, and between a coordinator and etcd.
//! * `tokens.rs`: expired and revoked etcd authentication tokens.
//! * `progress.rs`: the progress bar.

mod coordinators;
mod etcd;
mod network;
mod progress;
mod tokens;

use clap::ValueEnum;
use ratified_drill::{CrashTestError, SeededRng};

pub(crate) use self::progress::Progress;
use crate::model::{Cluster, Prober};

/// A kind of fault. Each one is undone afterwards, and the cluster must then recover without help.
///
/// See [`description`](Self::description) for each variant. A doc comment on a variant would appear in `--help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Fault {
    NodeKilled,
    #[value(name = "node-stopped")]
    NodePaused,
    #[value(name = "node-ended")]
    NodeShutDown,
    AllRestarted,
    LeaseRevoked,
    ClockJumped,
    LeaderKilled,
    #[value(name = "leader-stopped")]
    LeaderPaused,
    DiskLost,
    EtcdFull,
    EtcdCompacted,
    // In the command-line names, a "deaf" coordinator receives nothing, and an "unheard" one's messages do not arrive.
    #[value(name = "deaf-to-etcd")]
    EtcdResponsesDelayed,
    #[value(name = "unheard-by-etcd")]
    EtcdRequestsDelayed,
    CutOffFromEtcd,
    #[value(name = "answers-lost")]
    EtcdResponsesLost,
    #[value(name = "unheard-by-others")]
    PeerResponsesDelayed,
    #[value(name = "deaf-to-others")]
    PeerRequestsDelayed,
    #[value(name = "cut-off-from-others")]
    CutOffFromPeers,
    TokenExpired,
    TokenRevoked,
}

impl Fault {
    /// Returns whether the fault needs an etcd with authentication.
    pub(crate) const fn needs_auth(self) -> bool {
        matches!(self, Self::TokenExpired | Self::TokenRevoked)
    }

    /// Returns whether the fault ends with the kill of a coordinator. Its slowest commit then measures the failover.
    pub(crate) const fn is_failover(self) -> bool {
        matches!(self, Self::NodeKilled | Self::TokenExpired | Self::TokenRevoked)
    }

    /// Returns the label of the fault's row in the report. It must be shorter than 46 characters.
    pub(crate) const fn description(self) -> &'static str {
        match self {
            Self::NodeKilled => "coordinator killed (SIGKILL)",
            Self::NodePaused => "coordinator paused past its lease (SIGSTOP)",
            Self::NodeShutDown => "coordinator shut down (SIGTERM)",
            Self::AllRestarted => "rolling restart of the coordinators",
            Self::LeaseRevoked => "coordinator's lease revoked",
            Self::ClockJumped => "coordinator's clock jumped",
            Self::LeaderKilled => "etcd's leader killed (SIGKILL)",
            Self::LeaderPaused => "etcd's leader paused (SIGSTOP)",
            Self::DiskLost => "etcd member's disk lost, joined as a new one",
            Self::EtcdFull => "etcd full (NOSPACE), then defragmented",
            Self::EtcdCompacted => "etcd compacted while partitions were loaded",
            Self::EtcdResponsesDelayed => "responses from etcd delayed",
            Self::EtcdRequestsDelayed => "requests to etcd delayed",
            Self::CutOffFromEtcd => "coordinator cut off from etcd",
            Self::EtcdResponsesLost => "responses from etcd lost",
            Self::PeerResponsesDelayed => "responses to peers delayed",
            Self::PeerRequestsDelayed => "requests from peers delayed",
            Self::CutOffFromPeers => "coordinator cut off from its peers",
            Self::TokenExpired => "tokens expired, then coordinator killed",
            Self::TokenRevoked => "tokens revoked, then coordinator killed",
        }
    }

    /// Returns how many times the fault occurs in one round of the schedule. Slow or expensive faults occur once.
    const fn weight(self) -> usize {
        match self {
            Self::NodeKilled | Self::LeaderKilled | Self::LeaderPaused => 3,
            Self::NodeShutDown
            | Self::LeaseRevoked
            | Self::ClockJumped
            | Self::EtcdCompacted
            | Self::EtcdResponsesLost => 3,
            Self::NodePaused | Self::PeerResponsesDelayed | Self::PeerRequestsDelayed | Self::CutOffFromPeers => 2,
            Self::AllRestarted | Self::DiskLost | Self::EtcdFull | Self::TokenExpired | Self::TokenRevoked => 1,
            Self::EtcdResponsesDelayed | Self::EtcdRequestsDelayed | Self::CutOffFromEtcd => 1,
        }
    }
}

/// The endless sequence of faults for a seed. It repeats one round of faults, shuffled each time.
pub(crate) struct FaultSchedule {
    round: Vec<Fault>,
    /// The faults of the current round that have not been returned yet.
    remaining: Vec<Fault>,
    rng: SeededRng,
}

impl FaultSchedule {
    /// Creates a schedule whose round has each of `kinds` once. Without `kinds`, a round has all faults by weight.
    pub(crate) fn new(seed: u64, kinds: &[Fault]) -> Self {
        let all_by_weight =
            || Fault::value_variants().iter().flat_map(|fault| std::iter::repeat_n(*fault, fault.weight()));
        let round = if kinds.is_empty() { all_by_weight().collect() } else { kinds.to_vec() };
        Self { round, remaining: Vec::new(), rng: SeededRng::new(seed) }
    }
}

impl Iterator for FaultSchedule {
    type Item = Fault;

    fn next(&mut self) -> Option<Fault> {
        if self.remaining.is_empty() {
            self.remaining = self.rng.shuffled(self.round.clone());
        }
        self.remaining.pop()
    }
}

impl Cluster {
    /// Injects a fault and undoes it. Returns when the coordinators agree on the owners, and each partition commits.
    pub(crate) fn inject(&mut self, fault: Fault, prober: &Prober) -> Result<(), CrashTestError> {
        match fault {
            Fault::NodeKilled => coordinators::kill(self, prober),
            Fault::NodePaused => coordinators::pause_past_lease(self, prober),
            Fault::NodeShutDown => coordinators::shut_down(self, prober),
            Fault::AllRestarted => coordinators::rolling_restart(self, prober),
            Fault::LeaseRevoked => coordinators::revoke_lease(self),
            Fault::ClockJumped => coordinators::jump_clock(self, prober),
            Fault::LeaderKilled => etcd::kill_leader(self, prober),
            Fault::LeaderPaused => etcd::pause_leader(self, prober),
            Fault::DiskLost => etcd::lose_disk(self, prober),
            Fault::EtcdFull => etcd::exhaust_quota(self, prober),
            Fault::EtcdCompacted => etcd::compact_during_handover(self, prober),
            Fault::EtcdResponsesDelayed => network::delay_etcd_traffic(self, network::RESPONSES, prober),
            Fault::EtcdRequestsDelayed => network::delay_etcd_traffic(self, network::REQUESTS, prober),
            Fault::CutOffFromEtcd => network::delay_etcd_traffic(self, network::BOTH, prober),
            Fault::EtcdResponsesLost => network::drop_etcd_responses(self, prober),
            Fault::PeerResponsesDelayed => network::delay_peer_traffic(self, network::RESPONSES, prober),
            Fault::PeerRequestsDelayed => network::delay_peer_traffic(self, network::REQUESTS, prober),
            Fault::CutOffFromPeers => network::delay_peer_traffic(self, network::BOTH, prober),
            Fault::TokenExpired => tokens::expire(self, prober),
            Fault::TokenRevoked => tokens::revoke(self, prober),
        }?;
        self.nodes.wait_until_converged()?;
        prober.wait_for_commits()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn counts(faults: &[Fault]) -> BTreeMap<Fault, usize> {
        let mut counts = BTreeMap::new();
        for fault in faults {
            *counts.entry(*fault).or_default() += 1;
        }
        counts
    }

    #[test]
    fn each_round_has_every_kind_with_slow_faults_less_often() {
        // The weights add up to 40, so these are two rounds.
        let drawn: Vec<_> = FaultSchedule::new(7, &[]).take(80).collect();
        let round = counts(&drawn[..40]);
        assert_eq!(round, counts(&drawn[40..]));
        // All 20 kinds occur, each as often as its weight.
        assert_eq!(round.len(), 20);
        assert_eq!((round[&Fault::NodeKilled], round[&Fault::DiskLost]), (3, 1));
        assert_ne!(drawn[..40], drawn[40..], "each round is shuffled again");
        // The same random seed gives the same order, and another seed gives another order.
        assert_eq!(drawn, FaultSchedule::new(7, &[]).take(80).collect::<Vec<_>>());
        assert_ne!(drawn, FaultSchedule::new(8, &[]).take(80).collect::<Vec<_>>());
    }

    #[test]
    fn a_round_has_only_the_selected_kinds_once_each() {
        // Six faults are three rounds of the two kinds. Their weights, 3 and 1, are ignored.
        let selected = [Fault::NodeKilled, Fault::EtcdFull];
        assert_eq!(
            counts(&FaultSchedule::new(1, &selected).take(6).collect::<Vec<_>>()),
            selected.map(|fault| (fault, 3)).into()
        );
    }

    #[test]
    fn each_description_fits_into_the_table() {
        let names: Vec<_> = Fault::value_variants().iter().map(|fault| fault.description()).collect();
        assert!(names.iter().all(|name| name.len() < 46), "{names:?}");
    }
}
