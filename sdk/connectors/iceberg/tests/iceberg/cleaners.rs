//! A job without a disk, whose table is cleaned of every file that it does not refer to.

use std::{collections::HashMap, fs};

use ratified_files::{DirectorySource, JsonLinesSource};
use ratified_runtime::{
    BoxError,
    job::{Job, State},
};
use ratified_servers::IcebergCatalog;

use crate::suite::{Lake, Row, row};

/// Emits the number of inputs so far. The state is too large for a commit's record.
fn count(seen: &mut HashMap<String, u64>, input: u64, emit: &mut Vec<Row>) -> Result<(), BoxError> {
    seen.insert(format!("{input:0500}"), input);
    emit.push(row(seen.len() as u64));
    Ok(())
}

#[tokio::test]
async fn state_and_the_index_of_finished_files_survive_the_removal_of_orphan_files() {
    let lake = Lake::<IcebergCatalog>::start(false);
    let inbox = tempfile::tempdir().unwrap();
    // The first run fills a page of the index.
    for files in [0..120, 120..125, 125..130] {
        for number in files.clone() {
            fs::write(inbox.path().join(format!("{number}.jsonl")), format!("{number}\n")).unwrap();
        }
        let source = DirectorySource::new(JsonLinesSource::<u64>::new(inbox.path()));
        let job = Job::named("counts").source(source).stateful(State::version(1), count).sink(lake.sink());
        Box::pin(job.state_in_destination().durable_dir(std::env::temp_dir()).run()).await.unwrap();
        assert_eq!(lake.ids(), Vec::from_iter(1..=files.end));
        let orphans = lake.files("/_ratified/").await;
        let has_index = orphans.iter().any(|file| file.extension().is_some_and(|kind| kind == "files"));
        assert!(has_index || files.start > 0, "{orphans:?}");
        orphans.into_iter().for_each(|file| fs::remove_file(file).unwrap());
    }
}
