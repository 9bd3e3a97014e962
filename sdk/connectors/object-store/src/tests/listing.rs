//! Finding committed transactions among many keys and foreign ones.

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::atomic::{AtomicUsize, Ordering},
};

use object_store::{Error, ObjectMeta};
use ratified_runtime::spi::Newest;

use super::*;
use crate::{
    listing::{Pages, seek_through},
    names::ObjectKey,
};

/// Pages as the S3 client returns them: one unparsable key fails the page.
struct Bucket {
    keys: BTreeSet<String>,
    requests: AtomicUsize,
}

#[async_trait]
impl Pages for Bucket {
    async fn page(&self, _: &str, after: &str, size: usize) -> Result<(Vec<ObjectMeta>, bool), Error> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let mut keys = self.keys.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let object =
            |location| ObjectMeta { location, last_modified: Default::default(), size: 1, e_tag: None, version: None };
        let objects = keys.by_ref().take(size).map(|key| Path::parse(key).map(object)).collect::<Result<_, _>>()?;
        Ok((objects, keys.next().is_some()))
    }
}

fn id_at(second: u64) -> String {
    let time = 1_700_000_000_000 + second * 1000;
    format!("{:08x}-{:04x}-7000-8000-000000000000", time >> 16, time & 0xffff)
}

fn key_at(target: &str, second: u64) -> String {
    format!("p/{target}/00000-{}-{CLIENT_CRC}-00000.bin", id_at(second))
}

#[tokio::test]
async fn foreign_keys_hide_no_object() {
    let ours: BTreeSet<_> =
        (0..6000).map(|n| key_at(["a", "a", "a", "a/k=1/l=%2F", "a-b", "z"][n % 6], n as u64)).collect();
    let foreign =
        ["p//x", "p/a/", "p/a//x", "p/a/../x", "p/a/tmp//x", "p/b\tc", "p/c/", "p/c/\n", "p/zz//y"].map(String::from);
    let between = [600, 4200].map(|second| key_at("a", second) + "\t");
    let keys = ours.iter().cloned().chain(foreign).chain(between).chain((0..5000).map(|n| format!("p/logs//{n}")));
    let bucket = Bucket { keys: keys.collect(), requests: 0.into() };
    let mut seen = BTreeSet::new();
    let mut visit = |key: &str, _| {
        seen.insert(key.to_owned());
        None
    };
    seek_through(&bucket, &"p".into(), &mut visit).await.unwrap();
    assert_eq!(ours.difference(&seen).count(), 0);
    assert!(bucket.requests.into_inner() < 500);
}

#[tokio::test]
async fn the_newest_objects_are_found_without_listing_the_old_ones() {
    let bucket = Bucket { keys: (0..200_000).map(|second| key_at("a", second)).collect(), requests: 0.into() };
    let mut newest = Newest::default();
    let mut visit = |key: &str, _| {
        newest.extend(ObjectKey::parse(key).map(|key| key.txn_id()));
        newest.floor()
    };
    seek_through(&bucket, &"p".into(), &mut visit).await.unwrap();
    assert!(newest.into_ids().iter().map(ToString::to_string).eq((199_000..200_000).map(id_at)));
    assert!(bucket.requests.into_inner() < 70);
}

#[tokio::test]
async fn a_commit_is_found_among_more_than_a_hundred_thousand_keys() {
    let fixture = Fixture::new(Kind::Memory);
    for key in (0..=MAX_LISTED_OBJECTS).map(|n| format!("p/a/{n}")).chain([key("z", 1, 0)]) {
        fixture.memory.put(&Path::parse(key).unwrap(), "".into()).await.unwrap();
    }
    assert_eq!(committer(&fixture.sink()).await.list_visible(&client()).await.unwrap(), Some(vec![id(1)]));
}

#[tokio::test]
async fn foreign_local_files_and_link_loops_are_ignored() {
    let fixture = Fixture::new(Kind::Local);
    fixture.store().put(&key("a", 1, 0).into(), "".into()).await.unwrap();
    std::fs::write(fixture.dir.path().join("p/a/Icon\r"), "").unwrap();
    std::os::unix::fs::symlink(".", fixture.dir.path().join("p/loop")).unwrap();
    assert_eq!(committer(&fixture.sink()).await.list_visible(&client()).await.unwrap(), Some(vec![id(1)]));
}
