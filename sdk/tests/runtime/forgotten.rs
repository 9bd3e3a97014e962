//! A job restarts after an operator has forgotten its client, and a delayed `open` has created the client again.
//!
//! The coordinator then knows the client but not its position, so only the destination can prevent a duplicate.

use ratified::{
    EngineSinkBuilder, JobSinkBuilder, RuntimeError,
    job::{Command, CommandOptions, SeekTarget},
    protocol::ClientQuery,
    testkit::MemorySink,
};
use ratified_protocol::{ForgetRequest, Incarnation, OpenRequest};
use uuid::Uuid;

use crate::support::{World, checkpoint, client, completed, name, reason, site::Site};

async fn forget_and_recreate_clients(world: &World) {
    let api = world.api();
    let open = OpenRequest { create: true, ..OpenRequest::new(Incarnation::new(Uuid::new_v4())) };
    for item in api.clients(&ClientQuery::default()).await.unwrap().items {
        api.forget(&item.client_name, &ForgetRequest::new(reason())).await.unwrap();
        assert!(api.open(&item.client_name, &open).await.unwrap().last_committed.is_none());
    }
}

#[tokio::test]
async fn a_named_job_stops_and_can_continue_from_its_destination() {
    let world = World::start().await;
    let site = Site::new();
    let job = || site.job().coordinator_api(world.api());
    site.append(0..3);
    job().run().await.unwrap();
    forget_and_recreate_clients(&world).await;

    site.append(3..5);
    let error = job().run().await.unwrap_err();
    assert!(error.to_string().contains("seek --to destination"), "{error}");
    assert_eq!(site.rows("out"), [0, 1, 2]);

    job().execute(Command::Seek(SeekTarget::Destination), CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [0, 1, 2, 3, 4]);
}

#[tokio::test]
async fn a_job_sink_stops_if_it_has_claims_or_commits_directly() {
    for (has_claims, is_direct) in [(true, false), (true, true), (false, true), (false, false)] {
        let world = World::start().await;
        let output = MemorySink::<u64>::new().store_claims(has_claims).direct_commit(is_direct);
        let builder = || JobSinkBuilder::new(output.clone(), world.api()).direct_commit(is_direct);
        let mut sink = builder().first_start(true).open(client(0)).await.unwrap();
        sink.write(0).await.unwrap();
        sink.commit_position(&1).await.unwrap();
        sink.close().await.unwrap();
        forget_and_recreate_clients(&world).await;

        let opened = builder().open(client(0)).await;
        if has_claims || is_direct {
            assert!(matches!(opened.err(), Some(RuntimeError::SinkAhead { .. })), "{has_claims}, {is_direct}");
        } else {
            // `ratify register` sends the same request, to declare a first start.
            assert_eq!(opened.unwrap().committed_position::<u64>().unwrap(), None);
        }
        assert_eq!(output.visible(), [0]);
    }
}

#[tokio::test]
async fn an_engine_sink_with_claims_does_not_open_without_its_checkpoint() {
    let world = World::start().await;
    let output = MemorySink::<u64>::new();
    let builder = || EngineSinkBuilder::new(output.clone(), world.api());
    let mut sink = builder().first_start(true).open(name(), None, []).await.unwrap();
    sink.write(0).await.unwrap();
    sink.pre_commit(checkpoint(1)).await.unwrap();
    sink.checkpoint_completed(completed(1)).unwrap();
    sink.close().await.unwrap();
    forget_and_recreate_clients(&world).await;

    let error = builder().open(name(), None, []).await.err();
    assert!(matches!(error, Some(RuntimeError::SinkAhead { .. })), "{error:?}");
    assert_eq!(output.visible(), [0]);
}
