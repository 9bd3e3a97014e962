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
    assert_eq!(advised(&site.job().run().await.unwrap_err()), [NEXT, Command::Seek(SeekTarget::End)]);
    fs::remove_dir_all(site.path("out")).unwrap();
    let error = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("no longer has") && advised(&error).contains(&Command::Accept), "{error}");
}

#[tokio::test]
async fn a_corrected_file_is_never_loaded_a_second_time() {
    type Edit = fn(&mut Vec<String>);
    let edits: [(Edit, &[u64], &str); 6] = [
        (|rows| rows[49] = "50".to_owned(), &[101, 102], "first 101 lines"),
        (|rows| drop(rows.remove(49)), &[102], "use `seek --to 101` instead"),
        (|rows| rows[10..].rotate_left(1), &[101, 102], "first 101 lines"),
        (|rows| rows.rotate_right(1), &[], "another order"),
        (|rows| rows.reverse(), &[], "another order"),
        (|rows| rows.iter_mut().for_each(|id| *id = format!("\"{id}\"")), &[101, 102], "first 101 lines"),
    ];
    for (edit, added, preview) in edits {
        let site = Site::new();
        let mut rows = ids(1..=100);
        rows[49] = "5O".to_owned();
        site.load(rows.clone()).await.unwrap();
        edit(&mut rows);
        deliver(&site, [rows, ids(101..=102)].concat());
        let stop = site.job().run().await.unwrap_err();
        let rejected = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
        assert_eq!(
            [advised(&stop).remove(0), advised(&rejected).remove(0)],
            [Command::Accept, Command::Accept],
            "{stop}"
        );
        assert!(stop.to_string().contains("No command is sure"), "{stop}");
        let report = site.execute(Command::Accept).await;
        assert!(report.to_string().contains(preview), "{report}");
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out"), Vec::from_iter((1..=49).chain(51..=100).chain(added.iter().copied())));
    }
}

#[tokio::test]
async fn another_export_of_a_file_is_no_new_delivery_but_the_next_snapshot_is() {
    type Line = fn(u64) -> String;
    let exports: [(&str, Line, bool); 5] = [
        ("id,day,price", |id| format!("{id},1/5/2026,{id}.5"), false),
        ("price,id,day", |id| format!("{id}.50,{id},2026-01-05"), false),
        ("id,day,price,unit", |id| format!("{id},2026-01-05,{id}.50,kg"), false),
        ("id,day", |id| format!("{id},2026-01-05"), false),
        ("id,day,price", |id| format!("{id},2026-01-06,{id}.50"), true),
    ];
    for (header, line, is_new) in exports {
        let site = Site::new();
        let write = |header: &str, line: Line| {
            let lines: String = (11..=110).map(|id| line(id) + "\n").collect();
            fs::write(site.path("in.csv"), format!("{header}\n{lines}")).unwrap();
        };
        write("id,day,price", |id| format!("{id},2026-01-05,{id}.50"));
        site.job().run().await.unwrap();
        write(header, line);
        let advice = advised(&site.job().run().await.unwrap_err()).remove(0);
        assert_eq!(site.job().execute(NEXT, CommandOptions::default()).await.is_ok(), is_new, "{}", line(1));
        site.execute(advice).await;
        site.job().run().await.unwrap();
        assert_eq!(site.rows("out").len(), if is_new { 200 } else { 100 }, "{}", line(1));
    }
}

#[tokio::test]
async fn a_letter_without_its_header_is_not_parsed_with_other_columns() {
    let site = Site::new();
    site.load(["1", "x", "3"]).await.unwrap();
    fs::write(site.path("in.csv"), "id,note\n4,n\n").unwrap();
    site.execute(NEXT).await;
    site.job().run().await.unwrap();
    for (content, rows) in [("9,2", &[1, 3, 4][..]), ("note,id\n9,2", &[1, 2, 3, 4])] {
        let letter = serde_json::json!({"position": "in.csv line 3", "content": content, "reason": "invalid digit"});
        fs::write(site.path("letters"), letter.to_string()).unwrap();
        let redriven = site.job().execute(Command::Redrive(site.path("letters")), CommandOptions::default()).await;
        assert_eq!(format!("{redriven:?}").contains("add that header"), rows.len() == 3, "{redriven:?}");
        let mut found = site.rows("out");
        found.sort_unstable();
        assert_eq!(found, rows);
    }
}

#[tokio::test]
async fn an_empty_short_or_earlier_file_is_no_new_delivery() {
    let site = Site::new();
    for day in [1..=10, 1001..=4000] {
        deliver(&site, day);
        site.execute(NEXT).await;
        site.job().run().await.unwrap();
    }
    for (rows, why) in [
        (vec![], "is complete"),
        (ids(1001..=1002), "is complete"),
        (ids(1001..=1020), "is complete"),
        (ids(1..=10), "not new"),
    ] {
        deliver(&site, rows);
        let error = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
    deliver(&site, 1001..=4001);
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), Vec::from_iter((1..=10).chain(1001..=4001)));
}

#[tokio::test]
async fn a_delivery_of_which_nothing_was_loaded_may_be_corrected_but_not_replaced() {
    let site = Site::new();
    site.load(1..=3).await.unwrap();
    deliver(&site, [POISON, 5, 6]);
    site.execute(NEXT).await;
    site.job().run().await.unwrap_err();
    deliver(&site, 7..=9);
    for error in
        [site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err(), site.job().run().await.unwrap_err()]
    {
        assert!(error.to_string().contains("not read to its end"), "{error}");
    }
    deliver(&site, 1..=3);
    site.job().run().await.unwrap_err();
    assert!(site.execute(Command::Accept).await.to_string().contains("an earlier delivery"));
    site.job().run().await.unwrap();
    deliver(&site, [POISON, 5, 6]);
    site.execute(NEXT).await;
    for day in [4..=6, 7..=9] {
        deliver(&site, day);
        site.execute(NEXT).await;
        site.job().run().await.unwrap();
    }
    assert_eq!(site.rows("out"), Vec::from_iter(1..=9));
}

#[tokio::test]
async fn a_partly_loaded_delivery_is_continued_when_it_returns_after_an_earlier_one() {
    let site = Site::new();
    site.load(1..=3).await.unwrap();
    deliver(&site, [4, POISON, 6, 7]);
    site.execute(NEXT).await;
    site.execute(Command::Skip).await;
    assert_eq!(site.rows("out"), [1, 2, 3, 4]);
    deliver(&site, 1..=3);
    site.execute(Command::Accept).await;
    deliver(&site, [4, POISON, 6, 7]);
    let error = site.job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
    assert!(site.execute(advised(&error).remove(0)).await.to_string().contains("an earlier delivery"));
    site.job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 2, 3, 4, 6, 7]);
}

#[tokio::test]
async fn a_letter_without_its_header_is_not_parsed_with_the_next_file_of_its_name() {
    for (is_reused, content, redriven) in [(false, "9,2", true), (true, "9,2", false), (true, "note,id\n9,2", true)] {
        let site = Site::new();
        let job = || {
            let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox")));
            let steps = Job::named("inbox").source(source).map(|row| row.id).sink(FileSink::json(site.path("out")));
            steps.dead_letters(FileSink::json(site.path("rejects"))).state_dir(site.path("state"))
        };
        let file = site.path("inbox/a.csv");
        fs::create_dir(site.path("inbox")).unwrap();
        fs::write(&file, "note,id\nn,1\ngarbage\n").unwrap();
        job().run().await.unwrap();
        if is_reused {
            fs::remove_file(&file).unwrap();
            job().run().await.unwrap();
            fs::write(&file, "id,note\n3,n\n4,n\n").unwrap();
        }
        let position = format!("{} line 3", file.display());
        let letter = serde_json::json!({"position": position, "content": content, "reason": "1 field"});
        fs::write(site.path("letters"), letter.to_string()).unwrap();
        let report = job().execute(Command::Redrive(site.path("letters")), CommandOptions::default()).await;
        assert_eq!(format!("{report:?}").contains("add that header"), !redriven, "{report:?}");
        assert_eq!(site.rows("out"), if redriven { vec![1, 2] } else { vec![1] });
    }
}

#[tokio::test]
async fn a_reload_is_not_called_exact_after_a_rotation_even_if_the_state_is_lost() {
    let site = Site::new();
    site.load(1..=3).await.unwrap();
    fs::rename(site.path("in.csv"), site.path("in.csv.1")).unwrap();
    deliver(&site, 4..=6);
    site.job().run().await.unwrap();
    fs::remove_file(site.path("in.csv.1")).unwrap();
    for has_state in [true, false] {
        if !has_state {
            fs::remove_dir_all(site.path("state")).unwrap();
        }
        let preview = site.job().execute(Command::Reset, CommandOptions::default().dry_run(true)).await.unwrap();
        assert!(preview.to_string().contains("no longer has the earlier files named"), "{preview}");
    }
}

#[tokio::test]
async fn the_letter_of_a_half_written_line_is_outdated_once_the_line_is_read() {
    let site = Site::new();
    fs::write(site.path("in.csv"), "note,id\nn,1\nn,").unwrap();
    site.job().run().await.unwrap();
    deliver(&site, 1..=3);
    site.job().run().await.unwrap();
    let mut letter = site.letters().remove(0);
    letter.content = "n,2".to_owned();
    fs::write(site.path("letters"), serde_json::to_string(&letter).unwrap()).unwrap();
    assert_eq!(site.execute(Command::Redrive(site.path("letters"))).await.undelivered, 1);
    assert_eq!(site.rows("out"), [1, 2, 3]);
}

#[tokio::test]
async fn a_job_without_a_disk_notices_a_delivery_that_a_restore_has_removed() {
    let site = Site::new();
    let job = || {
        let steps = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv"))).map(|row| row.id);
        steps.sink(FileSink::json(site.path("out"))).state_in_destination().durable_dir(site.path(""))
    };
    deliver(&site, [1]);
    job().run().await.unwrap();
    site.copy("out", "backup");
    for day in 2..=3 {
        deliver(&site, [day]);
        job().execute(NEXT, CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
    }
    site.copy("backup", "out");
    let error = job().execute(NEXT, CommandOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("was restored"), "{error}");
    assert!(
        job().execute(Command::Accept, CommandOptions::default()).await.unwrap().to_string().contains("no longer has")
    );
    job().run().await.unwrap();
    assert_eq!(site.rows("out"), [1, 3]);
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
    for (is_archived, index) in [(false, "index"), (true, "index"), (true, "out/_index")] {
        let site = Site::new();
        let job = || {
            let source = DirectorySource::new(CsvSource::<Row>::new(site.path("inbox"))).index_dir(site.path(index));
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
