//! A file that is replaced: by the next delivery, or by a corrected copy.

use std::{fs, ops::RangeInclusive};

use ratified::{
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
};

use crate::support::site::{POISON, Row, Site, advised};

const NEXT: Command = Command::Seek(SeekTarget::Next);

fn deliver(site: &Site, ids: impl IntoIterator<Item: ToString>) {
    fs::write(site.path("in.csv"), "note,id\n").unwrap();
    site.append(ids);
}

fn ids(range: RangeInclusive<u64>) -> Vec<String> {
    range.map(|id| id.to_string()).collect()
}

#[tokio::test]
async fn a_scheduler_can_repeat_the_commands_that_load_each_new_file() {
    let site = Site::new();
    for day in [1..=100, 101..=200, 201..=203] {
        deliver(&site, day);
        for _ in 0..2 {
            site.execute(NEXT).await;
            site.job().run().await.unwrap();
        }
    }
    assert_eq!(site.rows("out"), Vec::from_iter(1..=203));

    deliver(&site, 204..=205);
    assert_eq!(advised(&site.job().run().await.unwrap_err()), [NEXT]);
    fs::remove_dir_all(site.path("out")).unwrap();
    let error = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("no longer has") && advised(&error)[0] == Command::Accept, "{error}");
}

#[tokio::test]
async fn a_corrected_file_is_never_loaded_a_second_time() {
    let corrected = |rows: &mut Vec<String>| rows[49] = "50".to_owned();
    let removed = |rows: &mut Vec<String>| drop(rows.remove(49));
    for edit in [corrected as fn(&mut Vec<String>), removed] {
        let (site, mut rows) = (Site::new(), ids(1..=100));
        rows[49] = "5O".to_owned();
        site.load(rows.clone()).await.unwrap();
        edit(&mut rows);
        deliver(&site, [rows, ids(101..=102)].concat());
        let stop = site.job().run().await.unwrap_err();
        let refused = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
        assert_eq!([advised(&stop), advised(&refused)], [[Command::Accept], [Command::Accept]], "{stop}");
        assert!(stop.to_string().contains("No command is sure"), "{stop}");
        site.execute(Command::Accept).await;
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out"), Vec::from_iter((1..=49).chain(51..=102)));
    }
}

#[tokio::test]
async fn the_unread_rest_of_a_replaced_file_is_given_up_only_by_accept() {
    let site = Site::new();
    site.append([1, 2, POISON, 3]);
    site.execute(Command::Skip).await;
    deliver(&site, 10..=11);
    let error = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("not read to its end"), "{error}");
    assert!(
        site.execute(advised(&error).remove(0)).await.to_string().contains("gives up the earlier one after line 4")
    );
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 10, 11]);
}

#[tokio::test]
async fn a_job_without_a_disk_notices_archived_files_after_a_restore_while_it_was_stopped() {
    for is_archived in [false, true] {
        let site = Site::new();
        let job = || {
            let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox")));
            let steps = Job::named("inbox").source(source).map(|row| row.id).sink(FileSink::json(site.path("out")));
            steps.state_in_destination().durable_dir(site.path(""))
        };
        fs::create_dir(site.path("inbox")).unwrap();
        for id in 1..=3 {
            fs::write(site.path(&format!("inbox/{id}.csv")), format!("id\n{id}\n")).unwrap();
            job().run().await.unwrap();
            if id == 1 {
                site.copy("out", "backup");
            }
        }
        site.copy("backup", "out");
        if is_archived {
            fs::remove_file(site.path("inbox/2.csv")).unwrap();
            let error = job().run().await.unwrap_err();
            assert!(error.to_string().contains("no longer has 1 file of"), "{error}");
            job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
        }
        job().run().await.unwrap();
        assert_eq!(site.rows("out"), if is_archived { vec![1, 3] } else { vec![1, 2, 3] });
    }
}
