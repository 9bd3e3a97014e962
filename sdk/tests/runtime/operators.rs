//! The operator calls of the typed API against a real coordinator.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::time::Duration;

use ratified::{
    CoordinatorApi, TxnId, TxnState,
    protocol::{BeginRequest, Code, Epoch, PrepareRequest, ShortText},
};
use ratified_coordinator::{Config, Coordinator, Handle};
use ratified_protocol::{
    ChoiceKind, ForgetRequest, Incarnation, OpenRequest, OperatorActionKind, ReinstateRequest, Resolution,
    ResolveRequest, RetireRequest, SubjectState, WaitsForKind,
};
use ratified_runtime::spi::{AuditStart, EventQuery, ParticipantQuery, StuckQuery};
use uuid::Uuid;

fn reason() -> ShortText {
    "the host is gone".to_owned().try_into().unwrap()
}

/// Starts a coordinator in which client `c` has a PREPARED transaction with the participant `p`.
async fn prepared(dir: &tempfile::TempDir) -> (Handle, CoordinatorApi, TxnId) {
    let handle = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
    let coordinator = CoordinatorApi::new(&handle.base_url()).unwrap();
    let client = "c".parse().unwrap();
    let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e01".parse().unwrap();
    let open = OpenRequest { create: true, ..OpenRequest::new(Incarnation::new(Uuid::new_v4())) };
    coordinator.open(&client, &open).await.unwrap();
    let epoch = Some(Epoch::FIRST);
    let participants = vec!["p".parse().unwrap()].try_into().unwrap();
    let begin = BeginRequest { epoch, participants, ..BeginRequest::default() };
    coordinator.begin(&client, id, &begin).await.unwrap();
    coordinator.prepare(&client, id, &PrepareRequest { epoch, ..PrepareRequest::default() }).await.unwrap();
    (handle, coordinator, id)
}

#[tokio::test]
async fn an_operator_lists_stuck_transactions_previews_actions_and_applies_them() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, coordinator, id) = prepared(&dir).await;
    let client = "c".parse().unwrap();
    let stuck = coordinator.stuck(&StuckQuery::default()).await.unwrap().items;
    assert_eq!((stuck.len(), stuck[0].txn.txn_id), (1, id));
    assert_eq!(stuck[0].waits_for.kind, WaitsForKind::JobCommit);
    assert_eq!(stuck[0].choices[0].choice, ChoiceKind::StartJob);
    let young = StuckQuery { older_than: Some(Duration::from_secs(3600)), ..StuckQuery::default() };
    assert_eq!(coordinator.stuck(&young).await.unwrap().items, []);

    let resolve =
        ResolveRequest { if_state: Some(TxnState::Prepared), ..ResolveRequest::new(Resolution::Commit, reason()) };
    let tried = coordinator.dry_run().resolve(&client, id, &resolve).await.unwrap();
    let preview = tried.dry_run.unwrap();
    assert_eq!(
        (&tried.state, &preview.before, &preview.after),
        (&TxnState::Prepared.into(), &SubjectState::Prepared.into(), &SubjectState::Committing.into())
    );
    let other = ResolveRequest { if_state: Some(TxnState::Open), ..resolve.clone() };
    let rejected = coordinator.resolve(&client, id, &other).await.unwrap_err();
    assert_eq!(rejected.code(), Some(Code::InvalidTxnState));
    assert_eq!(coordinator.resolve(&client, id, &resolve).await.unwrap().state, TxnState::Committing);

    let participant = "p".parse().unwrap();
    let waiting = coordinator.participants(&ParticipantQuery::default()).await.unwrap().items;
    assert_eq!((waiting[0].name.as_str(), waiting[0].pending_acks), ("p", 1));
    let retire = RetireRequest::new(reason());
    assert_eq!(coordinator.dry_run().retire(&participant, &retire).await.unwrap().dry_run.unwrap().affected, 1);
    assert!(coordinator.retire(&participant, &retire).await.unwrap().retired);
    let back = ReinstateRequest::default();
    assert!(coordinator.dry_run().reinstate(&participant, &back).await.unwrap().retired, "it still is");
    assert!(!coordinator.reinstate(&participant, &back).await.unwrap().retired);
    let forget = ForgetRequest::new(reason());
    assert!(!coordinator.dry_run().forget(&client, &forget).await.unwrap().forgotten, "it is not yet");
    assert!(coordinator.forget(&client, &forget).await.unwrap().forgotten);

    let audit = coordinator.audit(&AuditStart::Newest, Some(3)).await.unwrap();
    let actions: Vec<_> = audit.items.iter().map(|action| (action.number, action.action.known().unwrap())).collect();
    assert_eq!(
        actions,
        [(2, OperatorActionKind::Retire), (3, OperatorActionKind::Reinstate), (4, OperatorActionKind::Forget)]
    );
    assert_eq!(coordinator.audit(&AuditStart::After(audit.cursor), None).await.unwrap().items, []);
    handle.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_operator_reads_events_the_overview_and_the_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, coordinator, id) = prepared(&dir).await;
    let events = coordinator.events(&EventQuery::default()).await.unwrap();
    let states: Vec<_> = events.items.iter().map(|event| event.to.known().unwrap()).collect();
    assert_eq!((states, events.items[0].txn_id), (vec![TxnState::Open, TxnState::Prepared], id));
    let overview = coordinator.overview().await.unwrap();
    assert_eq!((overview.ready, overview.totals.transactions[&TxnState::Prepared.into()]), (true, 1));
    let config = coordinator.config().await.unwrap();
    assert!(config.keys.iter().any(|key| key.name == "max_audit_records" && key.is_default));
    handle.shutdown().await.unwrap();
}
