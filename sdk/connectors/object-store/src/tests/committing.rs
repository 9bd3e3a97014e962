//! Commit and abort. Both go by the objects that are in the store, whatever happened to them since they were staged.

use object_store::multipart::MultipartStore;

use super::{forgiving::Forgiving, *};
use crate::handle::Staged;

const BOTH: [Kind; 2] = [Kind::Memory, Kind::Local];

#[tokio::test]
async fn a_commit_that_stopped_between_two_objects_is_completed_by_the_next() {
    for kind in BOTH {
        let fixture = Fixture::new(kind);
        let handle = stage(&fixture.sink(), 1, &["a1", "b1", "c1"]).await;
        fixture.fail("reveal", 1);
        let error = committer(&fixture.sink()).await.commit(&txn(1), &handle).await.unwrap_err();
        assert!(matches!(error, SinkError::Retry { .. }), "{error}");
        assert_eq!(committed_objects(&fixture.store(), "p", &target("a")).await.unwrap().len(), 1);
        assert_eq!(committed_objects(&fixture.store(), "p", &target("b")).await.unwrap().len(), 0);
        let committer = committer(&fixture.sink()).await;
        assert_eq!(committer.list_staged(&client()).await.unwrap(), [id(1)]);
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Already);
        assert_eq!(fixture.keys().await, [key("a", 1, 0), key("b", 1, 1), key("c", 1, 2)]);
    }
}

#[tokio::test]
async fn the_next_commit_removes_staging_leftovers_of_an_interrupted_one() {
    for kind in BOTH {
        let fixture = Fixture::new(kind);
        let handle = stage(&fixture.sink(), 1, &["a1"]).await;
        fixture.fail("settle", 0);
        let committer = committer(&fixture.sink()).await;
        committer.commit(&txn(1), &handle).await.unwrap_err();
        assert_eq!(committer.list_staged(&client()).await.unwrap(), [id(1)]);
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Already);
        assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
    }
}

#[tokio::test]
async fn an_object_that_was_deleted_externally_is_reported_as_lost() {
    for kind in BOTH {
        let fixture = Fixture::new(kind);
        let committer = committer(&fixture.sink()).await;
        let handle = stage(&fixture.sink(), 1, &["a1"]).await;
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
        fixture.store().delete(&Path::from(key("a", 1, 0))).await.unwrap();
        let error = committer.commit(&txn(1), &handle).await.unwrap_err();
        let expected = format!("{} is lost: it is neither staged nor visible", key("a", 1, 0));
        assert_eq!(rejected(&error), expected, "{kind:?}");
    }
}

#[tokio::test]
async fn a_successful_completion_that_leaves_no_object_is_reported_as_lost() {
    let store = Forgiving(InMemory::new());
    let sink = ObjectStoreSink::multipart(store.clone(), target("a"), Raw).prefix("p").build().unwrap();
    let committer = committer(&sink).await;
    let handle = stage(&sink, 1, &["a1"]).await;
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    store.delete(&Path::from(key("a", 1, 0))).await.unwrap();
    let error = committer.commit(&txn(1), &handle).await.unwrap_err();
    let expected = format!("{} is lost: it is neither staged nor visible", key("a", 1, 0));
    assert_eq!(rejected(&error), expected);
}

#[tokio::test]
async fn an_upload_that_was_aborted_externally_is_reported_as_lost() {
    let fixture = Fixture::new(Kind::Memory);
    let handle = stage(&fixture.sink(), 1, &["a1"]).await;
    let committer = committer(&fixture.sink()).await;
    let Staged::Upload { id, .. } = &handle.files[0].staged else { panic!("no upload") };
    fixture.memory.abort_multipart(&Path::from(key("a", 1, 0)), id).await.unwrap();
    // This store has no distinct error for a missing upload. While the marker exists, the error counts as temporary.
    let error = committer.commit(&txn(1), &handle).await.unwrap_err();
    assert!(matches!(error, SinkError::Retry { .. }), "{error}");
    for marker in fixture.keys().await {
        fixture.memory.delete(&Path::from(marker)).await.unwrap();
    }
    let error = committer.commit(&txn(1), &handle).await.unwrap_err();
    assert_eq!(rejected(&error), format!("{} is lost: it is neither staged nor visible", key("a", 1, 0)));
}

#[tokio::test]
async fn an_object_that_was_overwritten_externally_is_reported_and_nothing_is_published() {
    for (kind, why) in [
        (Kind::Memory, "it has no mark of this sink in its metadata"),
        (Kind::Local, "its checksum is eb8eba67, not ae99cc21"),
    ] {
        let fixture = Fixture::new(kind);
        let handle = stage(&fixture.sink(), 1, &["a1", "b1"]).await;
        let foreign = Path::from(key("b", 1, 1));
        fixture.store().put(&foreign, "xyz".into()).await.unwrap();
        let error = committer(&fixture.sink()).await.commit(&txn(1), &handle).await.unwrap_err();
        let expected = format!("{foreign} is not the object that was staged: {why}");
        assert_eq!(rejected(&error), expected, "{kind:?}");
        assert_eq!(committed_objects(&fixture.store(), "p", &target("a")).await.unwrap(), [], "{kind:?}");
        assert_eq!(fixture.read(foreign.as_ref()).await, "xyz", "{kind:?}");
    }
}

#[tokio::test]
async fn an_object_of_another_upload_or_length_is_reported() {
    let fixture = Fixture::new(Kind::Memory);
    let committer = committer(&fixture.sink()).await;
    let first = stage(&fixture.sink(), 1, &["a1"]).await;
    let second = stage(&fixture.sink(), 1, &["a2"]).await;
    assert_eq!(committer.commit(&txn(1), &second).await.unwrap(), Committed::Now);
    let path = key("a", 1, 0);
    let id = id(1);
    let error = committer.commit(&txn(1), &first).await.unwrap_err();
    assert_eq!(
        rejected(&error),
        format!(
            "{path} is not the object that was staged: it was written by another upload, of transaction \
             {id} of {CLIENT}"
        )
    );
    let mut longer = second;
    longer.files[0].bytes = 4;
    let error = committer.commit(&txn(1), &longer).await.unwrap_err();
    assert_eq!(rejected(&error), format!("{path} is not the object that was staged: it has 3 bytes, not 4"));
}

#[tokio::test]
async fn a_staged_file_that_was_changed_externally_is_not_published() {
    let fixture = Fixture::new(Kind::Local);
    let handle = stage(&fixture.sink(), 1, &["a1"]).await;
    let staged = Path::from(format!("p/_ratified/{CLIENT}/{}/00000", id(1)));
    fixture.store().put(&staged, "a1".into()).await.unwrap();
    let error = committer(&fixture.sink()).await.commit(&txn(1), &handle).await.unwrap_err();
    let expected = format!("{} is not the object that was staged: it has 2 bytes, not 3", key("a", 1, 0));
    assert_eq!(rejected(&error), expected);
}

#[tokio::test]
async fn a_handle_of_another_transaction_or_kind_of_store_is_rejected() {
    for (kind, other) in [(Kind::Memory, Kind::Local), (Kind::Local, Kind::Memory)] {
        let fixture = Fixture::new(kind);
        let elsewhere = Fixture::new(other);
        let handle = stage(&fixture.sink(), 1, &["a1"]).await;
        let committer = committer(&elsewhere.sink()).await;
        let error = committer.commit(&txn(1), &handle).await.unwrap_err();
        let expected = "was staged in another kind of store; configure the original store";
        assert_eq!(rejected(&error), format!("{} {expected}", key("a", 1, 0)));
        let error = committer.commit(&txn(2), &handle).await.unwrap_err();
        assert_eq!(rejected(&error), format!("{} is not an object of {}", key("a", 1, 0), id(2)));
    }
}

#[tokio::test]
async fn an_abort_that_stopped_half_way_is_completed_by_the_next() {
    let fixture = Fixture::new(Kind::Memory);
    stage(&fixture.sink(), 1, &["a1", "b1"]).await;
    fixture.fail("discard", 1);
    let committer = committer(&fixture.sink()).await;
    committer.abort(&txn(1), None).await.unwrap_err();
    assert_eq!(fixture.keys().await, [format!("p/_ratified/{CLIENT}/{}/00001", id(1))]);
    committer.abort(&txn(1), None).await.unwrap();
    assert_eq!(fixture.keys().await, Vec::<String>::new());
}

#[tokio::test]
async fn a_foreign_marker_is_reported_and_left_alone() {
    let fixture = Fixture::new(Kind::Memory);
    let marker = Path::from(format!("p/_ratified/{CLIENT}/{}/00000", id(1)));
    fixture.memory.put(&marker, "{\"version\":1}".into()).await.unwrap();
    let committer = committer(&fixture.sink()).await;
    let error = committer.abort(&txn(1), None).await.unwrap_err();
    let message = rejected(&error);
    assert!(message.starts_with(&format!("{marker} is not a marker of this sink: ")), "{message}");
    fixture.memory.put(&marker, vec![b' '; 16 * 1024 + 1].into()).await.unwrap();
    let error = committer.abort(&txn(1), None).await.unwrap_err();
    assert_eq!(rejected(&error), format!("{marker} is not a marker of this sink: it is too long"));
    assert_eq!(fixture.keys().await, [marker.to_string()]);
}

#[tokio::test]
async fn foreign_objects_in_the_staging_area_are_not_listed() {
    for kind in BOTH {
        let fixture = Fixture::new(kind);
        for key in [format!("p/_ratified/{CLIENT}/README/00000"), format!("p/_ratified/{CLIENT}2/{}/00000", id(1))] {
            fixture.store().put(&Path::from(key), "x".into()).await.unwrap();
        }
        assert_eq!(committer(&fixture.sink()).await.list_staged(&client()).await.unwrap(), [], "{kind:?}");
    }
}
