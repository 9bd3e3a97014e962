//! The dead-letter budget.

use ratified::{
    Cause, SinkError,
    job::{DeadLetterBudget, JobError, MemorySource},
};

use crate::support::{
    World,
    plan::{Counts, Plan, reject},
};

async fn run(plan: &Plan, world: &World, end: u32) -> Result<Counts, JobError> {
    plan.run(world, MemorySource::new(0..end), world.sink.clone()).await
}

/// Checkpoints of `size` inputs, of which the transform or the sink rejects the bad ones.
async fn setup(by_sink: bool, size: u64, is_bad: fn(u32) -> bool) -> (World, Plan) {
    let world = World::start().await;
    reject(&world, "write", SinkError::invalid_record("unlucky"), is_bad);
    let plan = Plan::new().with(|plan| (plan.batch_records, plan.checkpoint_records) = (size as usize, size));
    let plan = plan.transform(move |number| match !by_sink && is_bad(number) {
        true => Err(Cause::invalid_record("unlucky").into()),
        false => Ok(vec![number.to_string()]),
    });
    (world, plan)
}

#[track_caller]
fn assert_exceeded(result: Result<Counts, JobError>, counts: (u64, u64)) {
    let Err(JobError::TooManyRejected { rejected, records, cause, .. }) = result else { panic!("{result:?}") };
    assert!((rejected, records) == counts && cause.contains("unlucky"), "{rejected} of {records}: {cause}");
}

#[tokio::test]
async fn a_checkpoint_over_the_budget_is_not_committed() {
    for by_sink in [false, true] {
        let (world, plan) = setup(by_sink, 100, |number| number > 96).await;
        let allowing = |percent| plan.with(|plan| plan.budget = DeadLetterBudget::default().max_percent(percent));
        assert_exceeded(run(&allowing(2), &world, 100).await, (3, 100));
        assert_eq!(run(&allowing(3), &world, 100).await.unwrap(), Counts { read: 100, rejected: 3, commits: 1 });
    }
}

#[tokio::test]
async fn small_checkpoints_add_up_across_runs_and_the_fixed_job_resumes() {
    for by_sink in [false, true] {
        let (world, plan) = setup(by_sink, 20, |number| number >= 20).await;
        for end in [40, 60, 100] {
            run(&plan, &world, end).await.unwrap();
        }
        for _ in 0..2 {
            assert_exceeded(run(&plan, &world, 600).await, (100, 100));
            plan.assert_visible(&world, 100, |number| number >= 20);
        }
        world.sink.validate("write", |_| None);
        run(&plan.transform(|number| Ok(vec![number.to_string()])), &world, 200).await.unwrap();
        plan.assert_visible(&world, 200, |number| (20..100).contains(&number));
    }
}

#[tokio::test]
async fn a_first_load_that_accepts_nothing_commits_nothing_at_any_checkpoint_size() {
    for (by_sink, size) in [(false, 1), (false, 100), (true, 1), (true, 100)] {
        let (world, plan) = setup(by_sink, size, |number| number < 20).await;
        run(&plan, &world, 0).await.unwrap();
        assert_exceeded(run(&plan, &world, 20).await, (20, 20));
        plan.assert_visible(&world, 0, |_| false);
        // One accepted input is enough, however late it comes.
        run(&plan, &world, 21).await.unwrap();
        plan.assert_visible(&world, 21, |number| number < 20);
    }
}

#[tokio::test]
async fn an_unlimited_budget_allows_a_load_of_only_dead_letters() {
    for by_sink in [false, true] {
        let (world, plan) = setup(by_sink, 100, |_| true).await;
        run(&plan.with(|plan| plan.budget = DeadLetterBudget::unlimited()), &world, 120).await.unwrap();
        plan.assert_visible(&world, 120, |_| true);
    }
}

#[tokio::test]
async fn a_filter_does_not_hide_a_sink_that_has_stopped_accepting_records() {
    let (world, plan) = setup(true, 100, |_| false).await;
    run(&plan, &world, 10).await.unwrap();
    reject(&world, "write", SinkError::rejected("unlucky"), |_| true);
    let filtering = plan.transform(|number| Ok((number % 3 == 0).then(|| number.to_string()).into_iter().collect()));
    assert_exceeded(run(&filtering, &world, 70).await, (20, 20));
    plan.assert_visible(&world, 10, |_| false);
}
