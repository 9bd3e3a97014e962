//! The object store sink passes the testkit in every setup, in memory and in a local directory.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use async_trait::async_trait;
use ratified::{sinks::file::TargetName, testkit::HarnessError};
use ratified_object_store::{
    JsonLines, ObjectStoreSink, committed_objects,
    spi::ObjectStep,
    store::{ObjectStore, ObjectStoreExt, local::LocalFileSystem, memory::InMemory},
};
use support::contract::{DiskSpace, Place, Setup, passes_the_testkit, survives_interruptions};

enum Objects {
    /// One shared store. Each test location has its own prefix.
    Memory(InMemory),
    MemoryTwoTargets(InMemory),
    Local,
    LocalSmallFiles,
}

fn target(name: &str) -> TargetName {
    name.parse().unwrap()
}

fn prefix(at: &Place) -> String {
    format!("lake/{}", at.number)
}

#[async_trait]
impl Setup for Objects {
    type Sink = ObjectStoreSink<u64>;

    fn sink(&self, at: &Place, disk_space: DiskSpace) -> ObjectStoreSink<u64> {
        let memory = |store: &InMemory| ObjectStoreSink::multipart(store.clone(), target("numbers"), JsonLines::new());
        let local = || ObjectStoreSink::local(at.dir.path(), target("numbers"), JsonLines::new());
        let builder = match self {
            Self::Memory(store) => memory(store),
            Self::MemoryTwoTargets(store) => {
                let halves = |number: &u64| target(if *number < 1000 { "low" } else { "high" });
                memory(store).route(halves).file_bytes(1000)
            }
            Self::Local => local(),
            Self::LocalSmallFiles => local().file_bytes(100).max_files(128),
        };
        let full = move |step: &ObjectStep<'_>| match step {
            ObjectStep::PutPart { .. } => disk_space.check(),
            _ => Ok(()),
        };
        builder.prefix(&prefix(at)).on_step(full).build().unwrap()
    }

    async fn visible(&self, at: &Place) -> Result<String, HarnessError> {
        let store: Box<dyn ObjectStore> = match self {
            Self::Memory(store) | Self::MemoryTwoTargets(store) => Box::new(store.clone()),
            _ => Box::new(LocalFileSystem::new_with_prefix(at.dir.path())?),
        };
        let targets: &[&str] = if matches!(self, Self::MemoryTwoTargets(_)) { &["low", "high"] } else { &["numbers"] };
        let mut content = Vec::new();
        for name in targets {
            for object in committed_objects(&store, &prefix(at), &target(name)).await? {
                content.extend(store.get(&object.location).await?.bytes().await?);
            }
        }
        Ok(String::from_utf8(content)?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_in_memory_passes_the_testkit() {
    passes_the_testkit(Objects::Memory(InMemory::new())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_directory_passes_the_testkit() {
    passes_the_testkit(Objects::Local).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_files_per_transaction_pass_the_testkit() {
    passes_the_testkit(Objects::LocalSmallFiles).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_files_of_several_targets_pass_the_testkit() {
    passes_the_testkit(Objects::MemoryTwoTargets(InMemory::new())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_directory_survives_kills_and_cancellations() {
    survives_interruptions(Objects::Local).await;
}

#[tokio::test]
async fn an_unsupported_url_gets_the_supported_schemes() {
    let local = ObjectStoreSink::<u64>::local("gs://lake/out", "rows".parse().unwrap(), JsonLines::new());
    let client = ratified_object_store::s3_from_env("gs://lake/out").await;
    for error in [local.build().err().unwrap().to_string(), client.unwrap_err().to_string()] {
        assert!(error.contains("s3://") && !error.contains("mount") && !error.contains(".store"), "{error}");
    }
}
