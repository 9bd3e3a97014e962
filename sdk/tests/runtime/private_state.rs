//! Other users of a host cannot read a job's state or its spooled records.

use std::{collections::BTreeSet, fs, os::unix::fs::PermissionsExt as _, path::Path};

use ratified::{
    job::{StateDirectory, StateStore as _},
    prelude::*,
    spi::SpoolFile,
};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// The mode that this process's umask gives a directory.
fn usual_mode(root: &Path) -> u32 {
    fs::create_dir(root.join("usual")).unwrap();
    mode(&root.join("usual"))
}

#[tokio::test]
async fn a_state_directory_is_private_and_the_output_around_it_is_not() {
    let root = tempfile::tempdir().unwrap();
    let out = root.path().join("out");
    let remember = |seen: &mut BTreeSet<String>, address: String, emit: &mut Vec<usize>| {
        seen.insert(address);
        emit.push(seen.len());
        Ok(())
    };
    let source = MemorySource::new(vec!["ada@shop.example".to_owned()]);
    let job = Job::named("visitors").source(source).stateful(State::version(1), remember);
    job.sink(FileSink::json(out.join("counts"))).state_dir(out.join("_state")).run().await.unwrap();
    assert_eq!(mode(&out.join("_state")), 0o700);
    assert_eq!([mode(&out), mode(&out.join("counts"))], [usual_mode(root.path()); 2]);
}

#[tokio::test]
async fn snapshots_and_spools_are_private_below_a_readable_directory() {
    let root = tempfile::tempdir().unwrap();
    let shared = root.path().join("shared");
    StateDirectory::new(shared.join("snapshots")).put("first", b"ada".to_vec()).await.unwrap();
    SpoolFile::create(&shared, shared.join("visitors/first")).await.unwrap();
    assert_eq!([mode(&shared.join("snapshots")), mode(&shared.join("visitors"))], [0o700; 2]);
    assert_eq!(mode(&shared), usual_mode(root.path()));
}

#[tokio::test]
async fn an_existing_directory_keeps_its_mode() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(root.path(), fs::Permissions::from_mode(0o750)).unwrap();
    StateDirectory::new(root.path()).put("first", b"ada".to_vec()).await.unwrap();
    assert_eq!(mode(root.path()), 0o750);
}
