use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::{
    commit::{Interruption, LastStop, Pause},
    error::Cause,
};

struct Copy {
    lifecycle: Lifecycle,
    facts: Facts,
}

fn rules() -> Rules {
    Rules { owner: "me".into(), is_standby: true, parks: true, can_repeat_input: true, timing: Timing::DEFAULT }
}

fn single() -> Rules {
    Rules { is_standby: false, ..rules() }
}

fn free() -> Peers {
    Peers { is_free: true, ..Peers::default() }
}

fn beside_owner() -> Peers {
    let other = vec!["other".to_owned()];
    Peers {
        is_claimed: true,
        has_beating_owner: true,
        active: other.clone(),
        with_heartbeat: other,
        ..Peers::default()
    }
}

fn interruption() -> Interruption {
    Interruption::now(&Default::default(), "why")
}

fn permanent() -> Observation {
    Observation::Failed(JobError::Source(Cause::new("401")))
}

fn fenced() -> Observation {
    Observation::Failed(RuntimeError::Contended { client: "job".parse().unwrap() }.into())
}

impl Copy {
    fn starting(rules: Rules) -> Self {
        let facts = Facts { now: Instant::now(), flags: Flags::default(), is_ready: false, is_stopping: false };
        let mut copy = Self { lifecycle: Lifecycle::new(rules, Nonce::default()), facts };
        if matches!(copy.see(Observation::Woke), Action::ReadHolder) {
            copy.see(Observation::Holder(Some("predecessor".into())));
        }
        copy
    }

    fn waiting(rules: Rules) -> Self {
        let mut copy = Self::starting(rules);
        copy.see(Observation::Started { last_commit: None });
        assert!(matches!(copy.see(Observation::FlagsRead), Action::ReadPeers(_)));
        copy
    }

    fn candidate(rules: Rules) -> Self {
        let mut copy = Self::waiting(rules);
        assert!(matches!(copy.see(Observation::Peers(free())), Action::ReadFlags));
        assert!(matches!(copy.see(Observation::FlagsRead), Action::Announce(_)));
        copy
    }

    fn active(rules: Rules) -> Self {
        let mut copy = Self::candidate(rules);
        copy.see(Observation::Peers(free()));
        copy.see(Observation::LastCommit { txn: None, is_reset: false });
        assert!(matches!(copy.see(Observation::Prepared), Action::RunTurn { .. }));
        copy
    }

    fn parked(rules: Rules, earlier_stops: u32) -> Self {
        let mut copy = Self::active(rules);
        assert!(matches!(copy.see(permanent()), Action::StoreStop(_)));
        assert!(copy.lifecycle.state().keeps_heartbeat());
        let stop =
            LastStop { error: interruption(), summary: None, has_parked: true, was_ready: true, is_resolved: false };
        copy.facts.flags.stop = Some(stop);
        assert!(matches!(copy.see(Observation::StopStored { earlier_stops }), Action::StandDown));
        assert!(!copy.lifecycle.state().keeps_heartbeat());
        copy
    }

    fn see(&mut self, observation: Observation) -> Action {
        let step = self.lifecycle.next(observation, &self.facts);
        self.facts.is_ready |= self.lifecycle.is_ready();
        step.action
    }

    /// Returns whether the copy goes past the flags.
    fn polls_peers(&mut self) -> bool {
        assert!(matches!(self.see(Observation::Woke), Action::ReadFlags));
        matches!(self.see(Observation::FlagsRead), Action::ReadPeers(_))
    }
}

#[test]
fn a_standby_is_ready_once_it_has_to_wait_and_then_reads_only_the_heartbeat() {
    let mut copy = Copy::waiting(Rules { parks: false, ..rules() });
    assert!(!copy.facts.is_ready);
    assert!(matches!(copy.see(Observation::Peers(beside_owner())), Action::Sleep));
    assert!(copy.facts.is_ready);
    assert!(matches!(copy.see(Observation::Woke), Action::ReadPeers(Scan::Least)));
}

#[test]
fn a_pause_that_arrives_while_the_job_looks_free_prevents_the_claim() {
    let mut copy = Copy::waiting(rules());
    copy.see(Observation::Peers(free()));
    copy.facts.flags.pause = Some(Pause::Paused(interruption()));
    assert!(matches!(copy.see(Observation::FlagsRead), Action::Sleep));
    assert!(!copy.polls_peers() && !copy.lifecycle.state().keeps_heartbeat());
    copy.facts.flags.pause = Some(Pause::Resumed(None));
    assert!(copy.polls_peers() && !copy.lifecycle.state().keeps_heartbeat());
}

#[test]
fn a_candidate_withdraws_if_a_command_has_appeared() {
    for rules in [rules(), single()] {
        let mut copy = Copy::candidate(rules);
        assert!(matches!(copy.see(Observation::Peers(Peers { has_command: true, ..Peers::default() })), Action::Sleep));
        assert!(!copy.lifecycle.state().keeps_heartbeat());
    }
}

#[test]
fn a_command_after_the_announcement_revokes_the_turn() {
    let mut copy = Copy::candidate(rules());
    copy.facts.flags.command = Nonce::numbered(1);
    copy.see(Observation::Peers(free()));
    copy.see(Observation::LastCommit { txn: None, is_reset: false });
    let Action::RunTurn { revocable_after } = copy.see(Observation::Prepared) else { panic!() };
    assert_eq!(revocable_after, Some(Nonce::default()));
}

#[test]
fn a_parked_copy_tries_again_after_its_delay_a_command_or_the_progress_of_another() {
    for (earlier_stops, seconds) in [(0, 30), (2, 120), (40, 300)] {
        let mut copy = Copy::parked(rules(), earlier_stops);
        copy.facts.now += Duration::from_secs(seconds - 1);
        assert!(!copy.polls_peers());
        copy.facts.now += Duration::from_secs(1);
        assert!(copy.polls_peers());
    }
    let mut copy = Copy::parked(rules(), 0);
    copy.facts.flags.command = Nonce::numbered(1);
    assert!(copy.polls_peers());

    let mut copy = Copy::parked(rules(), 0);
    copy.facts.flags.stop.as_mut().unwrap().is_resolved = true;
    assert!(copy.polls_peers());
}

#[test]
fn a_single_copy_replaces_any_owner_at_first_but_later_only_its_predecessor() {
    assert!(matches!(Copy::waiting(single()).see(Observation::Peers(beside_owner())), Action::ReadFlags));
    for (holder, may_take) in [("predecessor", true), ("me", true), ("newer", false)] {
        let mut copy = Copy::parked(single(), 0);
        copy.facts.flags.command = Nonce::numbered(1);
        assert!(copy.polls_peers());
        let peers = Peers { is_claimed: true, holder: Some(holder.into()), ..Peers::default() };
        assert_eq!(matches!(copy.see(Observation::Peers(peers)), Action::ReadFlags), may_take, "{holder}");
    }
}

#[test]
fn fencing_ends_a_channel_and_a_single_copy_that_no_command_has_fenced() {
    assert!(matches!(Copy::active(rules()).see(fenced()), Action::StandDown));
    let channel = Rules { can_repeat_input: false, ..rules() };
    assert!(matches!(Copy::active(channel).see(fenced()), Action::Return(Err(_))));
    for (command, survives) in [(Nonce::default(), false), (Nonce::numbered(1), true)] {
        let mut copy = Copy::active(single());
        assert!(matches!(copy.see(fenced()), Action::ReadFlags) && !copy.lifecycle.state().is_cancellable());
        copy.facts.flags.command = command;
        assert_eq!(matches!(copy.see(Observation::FlagsRead), Action::StandDown), survives);
    }
}

#[test]
fn a_failed_start_ends_a_new_copy_only_beside_a_working_one() {
    let only_claim = Peers { is_claimed: true, ..Peers::default() };
    let expired_claim = Peers { is_free: true, ..only_claim.clone() };
    for (readings, exits) in [
        (vec![beside_owner()], true),
        (vec![free()], false),
        (vec![only_claim.clone(), only_claim.clone()], true),
        (vec![only_claim, expired_claim], false),
    ] {
        let mut copy = Copy::starting(rules());
        let mut action = copy.see(permanent());
        for peers in readings {
            if matches!(action, Action::Wait(_)) {
                copy.see(Observation::Woke);
            }
            action = copy.see(Observation::Peers(peers));
        }
        assert_eq!(matches!(action, Action::Return(Err(_))), exits);
        assert_eq!(matches!(action, Action::StoreStop(_)), !exits);
    }
}

#[test]
fn an_outage_is_waited_out_after_the_start_but_is_returned_during_a_stop() {
    let outage = || Observation::Failed(JobError::Source(Cause::temporary("down")));
    assert!(matches!(Copy::candidate(rules()).see(outage()), Action::Sleep));
    let mut copy = Copy::active(rules());
    copy.facts.is_stopping = true;
    assert!(matches!(copy.see(outage()), Action::Return(Err(_))));
}

#[test]
fn a_copy_does_not_load_the_input_again_after_a_reset_until_it_is_resumed() {
    let txn = Some(TxnId::last_of(1));
    let reset = || Observation::LastCommit { txn, is_reset: true };
    let mut copy = Copy::candidate(rules());
    copy.see(Observation::Peers(free()));
    assert!(matches!(copy.see(reset()), Action::Sleep));

    copy.facts.flags.pause = Some(Pause::Resumed(txn));
    assert!(copy.polls_peers());
    copy.see(Observation::Peers(free()));
    assert!(matches!(copy.see(Observation::FlagsRead), Action::ReadLastCommit));
    assert!(matches!(copy.see(reset()), Action::Announce(_)));
}
