//! Tests of a composite sink: routing, one outcome for all members, and errors that name the failed member.

mod scripted;

use ratified_protocol::Epoch;
use scripted::Scripted;

use super::*;
use crate::{
    connector::{Committed, SinkCommitter, SinkWriter, TxnContext},
    error::Certainty,
    testkit::SinkMethod,
};

fn txn() -> TxnContext {
    TxnContext::new("c".parse().unwrap(), "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap(), Epoch::FIRST)
}

/// Odd numbers go to `a`, and everything twice to `b`.
fn composite(a: &Scripted, b: &Scripted) -> Composite<u64> {
    Composite::builder()
        .member("a", a.sink(), |n: &u64, odd| odd.extend(Some(*n).filter(|n| n % 2 == 1)))
        .member("b", b.sink(), |n: &u64, twice| twice.extend([*n, *n]))
        .build()
        .unwrap()
}

async fn stage(sink: &Composite<u64>, numbers: &[u64]) -> CompositeHandle {
    let mut writer = sink.writer().await.unwrap();
    let mut handle = writer.begin(&txn()).await.unwrap();
    writer.write(&txn(), &mut handle, numbers.to_vec()).await.unwrap();
    writer.pre_commit(&txn(), &mut handle).await.unwrap();
    handle
}

fn round_trip(handle: &CompositeHandle) -> CompositeHandle {
    serde_json::from_slice(&serde_json::to_vec(handle).unwrap()).unwrap()
}

fn without(handle: &CompositeHandle, name: &str) -> CompositeHandle {
    let members = handle.members.iter().filter(|(known, _)| known.as_str() != name).cloned().collect();
    CompositeHandle { members }
}

#[tokio::test]
async fn each_member_gets_its_routed_records_and_commits_in_order() {
    let a = Scripted::new("a");
    let b = Scripted::sharing("b", &a);
    let sink = composite(&a, &b);
    let handle = round_trip(&stage(&sink, &[1, 2, 3]).await);
    assert_eq!((a.visible(), b.visible()), (vec![], vec![]));
    a.forget_calls();
    let committer = sink.committer().await.unwrap();
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Now);
    assert_eq!((a.visible(), b.visible()), (vec![1, 3], vec![1, 1, 2, 2, 3, 3]));
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Already);
    assert_eq!(a.calls(), ["a commit", "b commit", "a commit", "b commit"]);
}

#[tokio::test]
async fn a_member_without_records_is_not_written_to_and_still_takes_part() {
    let a = Scripted::new("a");
    let b = Scripted::sharing("b", &a);
    stage(&composite(&a, &b), &[2]).await;
    let mut calls = a.calls();
    let expected = ["a begin", "a pre_commit", "b begin", "b pre_commit", "b write"];
    calls.sort_unstable();
    assert_eq!(calls, expected);
}

#[tokio::test]
async fn a_commit_returns_already_only_if_every_member_does() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let sink = composite(&a, &b);
    let handle = stage(&sink, &[1]).await;
    let committer = sink.committer().await.unwrap();
    // Leaves the same state as a crash between the two members' commits.
    b.fail(SinkMethod::Commit, SinkError::indeterminate("crash"));
    committer.commit(&txn(), &handle).await.unwrap_err();
    assert_eq!((a.visible(), b.visible()), (vec![1], vec![]));
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Now);
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Already);
    assert_eq!((a.visible(), b.visible()), (vec![1], vec![1, 1]));
}

#[tokio::test]
async fn a_temporary_commit_failure_of_one_member_does_not_block_the_others() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let sink = composite(&a, &b);
    let handle = stage(&sink, &[1]).await;
    a.fail(SinkMethod::Commit, SinkError::determinate("busy"));
    let committer = sink.committer().await.unwrap();
    let error = committer.commit(&txn(), &handle).await.unwrap_err();
    let SinkError::Retry { certainty, cause, .. } = &error else { panic!("{error}") };
    assert_eq!(
        (*certainty, cause.to_string()),
        (Certainty::Indeterminate, "member a failed temporarily: busy".to_owned())
    );
    assert_eq!((a.visible(), b.visible()), (vec![], vec![1, 1]));
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap(), Committed::Now);
    assert_eq!((a.visible(), b.visible()), (vec![1], vec![1, 1]));
}

#[tokio::test]
async fn a_rejection_after_the_decision_names_its_member_once_the_others_have_committed() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let sink = composite(&a, &b);
    let handle = stage(&sink, &[1]).await;
    a.lose_staged();
    b.fail(SinkMethod::Commit, SinkError::indeterminate("reset"));
    let committer = sink.committer().await.unwrap();
    let error = committer.commit(&txn(), &handle).await.unwrap_err();
    assert!(matches!(error, SinkError::Retry { .. }), "b may still succeed: {error}");
    for _ in 0..2 {
        let error = committer.commit(&txn(), &handle).await.unwrap_err();
        assert_eq!(error.to_string(), "permanent sink error: member a failed: neither staged nor visible");
        assert_eq!(b.visible(), [1, 1]);
    }
}

#[tokio::test]
async fn an_abort_reaches_every_member_whatever_is_left_of_the_handle() {
    type Left = fn(&CompositeHandle) -> Option<CompositeHandle>;
    let left: [Left; 3] = [|_| None, |all| Some(without(all, "a")), |all| Some(round_trip(all))];
    for left in left {
        let a = Scripted::new("a");
        let b = Scripted::new("b");
        let sink = composite(&a, &b);
        let handle = left(&stage(&sink, &[1]).await);
        let committer = sink.committer().await.unwrap();
        assert_eq!(committer.list_staged(&txn().client).await.unwrap(), [txn().txn_id]);
        a.fail(SinkMethod::Abort, SinkError::indeterminate("reset"));
        let error = committer.abort(&txn(), handle.as_ref()).await.unwrap_err();
        assert!(error.to_string().contains("member a failed temporarily: reset"), "{error}");
        // The transaction is listed as long as one member has it staged.
        assert_eq!((a.staged(), b.staged()), (1, 0));
        assert_eq!(committer.list_staged(&txn().client).await.unwrap(), [txn().txn_id]);
        committer.abort(&txn(), handle.as_ref()).await.unwrap();
        assert_eq!((a.staged(), b.staged()), (0, 0));
        assert_eq!(committer.list_staged(&txn().client).await.unwrap(), []);
    }
}

#[tokio::test]
async fn every_member_is_fenced_and_one_failed_listing_fails_the_whole_listing() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let committer = composite(&a, &b).committer().await.unwrap();
    a.fail(SinkMethod::Fence, SinkError::determinate("busy"));
    let error = committer.fence(&txn().client, Epoch::FIRST).await.unwrap_err();
    assert!(error.to_string().contains("member a failed temporarily: busy"), "{error}");
    assert_eq!((a.calls(), b.calls()), (vec!["a fence".to_owned()], vec!["b fence".to_owned()]));
    b.fail(SinkMethod::ListStaged, SinkError::determinate("busy"));
    assert!(committer.list_staged(&txn().client).await.is_err());
}

#[tokio::test]
async fn only_members_that_failed_are_retried() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let sink = composite(&a, &b);
    let mut writer = sink.writer().await.unwrap();
    b.fail(SinkMethod::Begin, SinkError::determinate("busy"));
    let error = writer.begin(&txn()).await.unwrap_err();
    let SinkError::Retry { certainty: Certainty::Determinate, cause, .. } = &error else { panic!("{error}") };
    assert_eq!(cause.to_string(), "member b failed temporarily: busy");
    let mut handle = writer.begin(&txn()).await.unwrap();
    writer.write(&txn(), &mut handle, vec![1]).await.unwrap();
    b.fail(SinkMethod::PreCommit, SinkError::determinate("busy"));
    assert!(writer.pre_commit(&txn(), &mut handle).await.is_err());
    writer.pre_commit(&txn(), &mut handle).await.unwrap();
    assert_eq!(a.calls(), ["a begin", "a write", "a pre_commit"]);
    assert_eq!(b.calls(), ["b begin", "b begin", "b write", "b pre_commit", "b pre_commit"]);
}

#[tokio::test]
async fn a_failed_write_names_its_member() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let mut writer = composite(&a, &b).writer().await.unwrap();
    let mut handle = writer.begin(&txn()).await.unwrap();
    a.fail(SinkMethod::Write, SinkError::rejected("too long"));
    let error = writer.write(&txn(), &mut handle, vec![1]).await.unwrap_err();
    assert_eq!(error.to_string(), "permanent sink error: member a failed: too long");
}

#[tokio::test]
async fn a_removed_member_is_an_error_and_an_added_one_takes_no_part() {
    let a = Scripted::new("a");
    let b = Scripted::new("b");
    let handle = round_trip(&stage(&composite(&a, &b), &[1]).await);
    let only_b = Composite::builder().member("b", b.sink(), |n: &u64, out| out.push(*n)).build().unwrap();
    let committer = only_b.committer().await.unwrap();
    let expected =
        "permanent sink error: member a failed: a pending transaction needs this removed member; add it again";
    assert_eq!(committer.commit(&txn(), &handle).await.unwrap_err().to_string(), expected);
    assert_eq!(b.visible(), [1, 1], "the other one has committed");
    assert_eq!(committer.abort(&txn(), Some(&handle)).await.unwrap_err().to_string(), expected);
    assert!(committer.abort(&txn(), None).await.is_ok());

    let committer = composite(&a, &b).committer().await.unwrap();
    let early = without(&handle, "a");
    assert_eq!(committer.commit(&txn(), &early).await.unwrap(), Committed::Already);
    assert_eq!(a.staged(), 1, "a was not part of it");
}

#[tokio::test]
async fn handles_that_are_too_large_together_are_rejected_with_their_names() {
    let a = Scripted::new("a");
    let b = Scripted::new("b").with_handles_of(30);
    let mut writer = composite(&a.with_handles_of(64_500), &b).writer().await.unwrap();
    let error = writer.begin(&txn()).await.unwrap_err();
    let expected = "over the limit of 64512 (a 64500, b 30): take checkpoints more often";
    assert!(matches!(error, SinkError::Rejected(_)) && error.to_string().contains(expected), "{error}");
}

#[test]
fn names_and_numbers_of_members_are_checked() {
    let with = |names: &[&str]| {
        let add = |builder: CompositeBuilder<u64>, name: &&str| {
            builder.member(name, Scripted::new("x").sink(), |n: &u64, out| out.push(*n))
        };
        names.iter().fold(Composite::builder(), add).build()
    };
    assert_eq!(with(&["a", "b"]).unwrap().member_names(), ["a".parse().unwrap(), "b".parse().unwrap()]);
    assert_eq!(with(&["a", "b", "a"]).unwrap_err().to_string(), "two members are named a");
    assert_eq!(with(&[]).unwrap_err(), CompositeError::Count { count: 0 });
    let error = with(&["a", "b.c"]).unwrap_err().to_string();
    assert_eq!(error, "a member's name must be 1..=32 characters of A-Z a-z 0-9 _ -, not \"b.c\"");
    let names: Vec<_> = (0..=MAX_MEMBERS).map(|n| n.to_string()).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    assert!(with(&names[..MAX_MEMBERS]).is_ok());
    assert_eq!(with(&names).unwrap_err(), CompositeError::Count { count: 17 });
}
