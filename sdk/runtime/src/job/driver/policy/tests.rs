use super::*;
use crate::connector::CheckpointHint;

const MIB: u64 = 1 << 20;

fn default_config() -> JobConfig {
    JobConfig::for_sink(CheckpointHint::default())
}

fn due(config: &JobConfig, change: impl FnOnce(&mut OpenCheckpoint)) -> Option<Due> {
    let now = Instant::now();
    let mut open = OpenCheckpoint::default();
    change(&mut open);
    CheckpointPolicy::new(config, &Capabilities::default(), false, now).due(now, &open)
}

#[test]
fn each_limit_gives_its_own_reason() {
    let config = JobConfig { sink_write_time: Some(Duration::from_secs(1)), ..default_config() };
    assert_eq!(due(&config, |open| open.totals.records_out = 127), None);
    assert_eq!(due(&config, |open| open.totals.records_out = 128), Some(Due::WriteTime));
    assert_eq!(due(&config, |open| open.is_sink_full = true), Some(Due::SinkFull));
    assert_eq!(due(&config, |open| open.is_timer_due = true), Some(Due::Timer));
    assert_eq!(
        due(&config, |open| open.rejects.rejection.get_or_insert_default().is_urgent = true),
        Some(Due::Rejection)
    );
    let narrowed = due(&config, |open| {
        open.rejects.splitting = Splitting::Batches { max_rows: 10, rejected_rows: 40 };
        open.totals.rows_in = 10;
    });
    assert_eq!(narrowed, Some(Due::Narrowing));
}

#[test]
fn a_full_replay_buffer_ends_a_checkpoint_only_if_its_outputs_are_needed() {
    let reasons = [true, false].map(|needs_outputs| {
        due(&default_config(), |open| {
            open.rejects = RejectsStatus { needs_outputs, replay_bytes: 21 << 20, ..open.rejects }
        })
    });
    assert_eq!(reasons, [Some(Due::ReplayBufferFull), None]);
}

#[test]
fn checkpoints_grow_with_a_large_state_unless_the_program_sets_their_size() {
    let cases = [(128 * MIB, MIB - 1), (799 * MIB, 100 * MIB), (800 * MIB, 100 * MIB)];
    let are_due = |config: &JobConfig| {
        cases.map(|(staged_bytes, state_bytes)| {
            due(config, |open| *open = OpenCheckpoint { staged_bytes, state_bytes, ..*open }) == Some(Due::Size)
        })
    };
    let mut config = JobConfig::for_sink(CheckpointHint::default().bytes(128 * MIB));
    assert_eq!(are_due(&config), [true, false, true]);
    config.set_checkpoint_records(1000);
    assert_eq!(are_due(&config), [true; 3]);
}

fn has_size(config: &JobConfig, retention: Retention, (rows, mib, clean_checkpoints): (u64, usize, u32)) -> bool {
    let reason = due(config, |open| {
        open.totals.rows_in = rows;
        open.rejects =
            RejectsStatus { retention, clean_checkpoints, replay_bytes: mib << 20, can_divert: true, ..open.rejects };
    });
    reason == Some(Due::Size)
}

#[test]
fn only_automatic_checkpoints_follow_the_buffer_and_grow_while_nothing_is_rejected() {
    let cases = [(99_999, 33, 0), (100_000, 0, 4), (1, 34, 4), (499_999, 166, 5), (500_000, 0, 9), (1, 167, 9)];
    let are_due = |config: &JobConfig| cases.map(|case| has_size(config, Retention::Rewind, case));
    let mut config = default_config();
    assert_eq!(are_due(&config), [false, true, true, false, true, true]);
    config.set_checkpoint_records(100_000);
    assert_eq!(are_due(&config), [false, true, false, true, true, false]);
}

#[test]
fn only_a_default_checkpoint_after_a_rejection_leaves_memory_for_a_search() {
    let cases = [(Retention::KeepFor(1), 15), (Retention::KeepFor(1), 16), (Retention::Keep, 16)];
    let are_due = |config: &JobConfig| cases.map(|(retention, mib)| has_size(config, retention, (1, mib, 0)));
    let mut config = default_config();
    assert_eq!(are_due(&config), [false, true, false]);
    config.set_checkpoint_records(1000);
    assert_eq!(are_due(&config), [false; 3]);
}

#[test]
fn a_slow_start_doubles_its_checkpoints() {
    let config = default_config();
    let now = Instant::now();
    let mut policy = CheckpointPolicy::new(&config, &Capabilities::default(), false, now);
    policy.start_slowly();
    let with = |records_in| OpenCheckpoint { totals: Totals { records_in, ..Totals::default() }, ..Default::default() };
    for size in [1, 2, 4] {
        assert_eq!([size - 1, size].map(|inputs| policy.due(now, &with(inputs))), [None, Some(Due::SlowStart)]);
        policy.committed(now, &with(size), Cost::default());
    }
}

#[test]
fn a_doubtful_rejection_waits_for_more_inputs_or_for_the_interval() {
    let config = JobConfig::for_sink(CheckpointHint::default().prompt(true));
    let start = Instant::now();
    let policy = CheckpointPolicy::new(&config, &Capabilities::default(), false, start);
    let reasons = [(99, 9), (100, 1), (1, 10)].map(|(inputs, seconds)| {
        let mut open = OpenCheckpoint::default();
        open.totals.records_in = inputs;
        open.rejects.rejection.get_or_insert_default().is_in_doubt = true;
        policy.due(start + Duration::from_secs(seconds), &open)
    });
    assert_eq!(reasons, [None, Some(Due::Time), Some(Due::Time)]);
}
