//! The jobs that store the formats which release 97c6e4c1 added, and further jobs of the SQL sinks.

mod live;

use futures_util::stream;
use ratified::{job::Page, postgres::Table, prelude::*};
use sqlx::{MySqlPool, PgPool};

use super::page;
use crate::{
    TableRow, files, name,
    named::{
        extended::{launch, since_f88eb99::LARGE},
        finish, identifier, lines, numbered, rows_of, schedule,
    },
    rows, variable,
};

const EVENTS_PER_CURSOR: usize = 3;

pub(super) async fn run(case: &str) {
    match case {
        "increasing" => finish(rows_of(shared_cursors(), String::clone).sink(files())).await,
        "repeated" => finish(rows_of(repeated_cursor(), String::clone).sink(files())).await,
        "direct-tables" | "direct-tables-state" => copy_to_tables(case).await,
        "direct-sqlx-cached" => insert_with_invalidation().await,
        "direct-sqlx-mysql" | "direct-sqlx-mysql-state" => insert_into_mysql(case).await,
        other => live::run(other.strip_prefix("live-").unwrap_or_else(|| panic!("unknown case named-{other}"))).await,
    }
}

/// Transactions end between events that share a cursor. Only the position's `group` says how many of them were read.
fn shared_cursors() -> StreamSource<String, usize> {
    let source = StreamSource::new(async |after: Option<usize>| {
        let rows = rows();
        let last = rows.len() - 1;
        let events = rows.into_iter().enumerate().skip(after.unwrap() * EVENTS_PER_CURSOR);
        Ok(stream::iter(events.map(move |(index, row)| {
            let cursor = 1 + index / EVENTS_PER_CURSOR;
            Ok::<_, Cause>(Page::new(vec![row], cursor).has_more(index < last))
        })))
    });
    source.increasing(|cursor| *cursor).start_at(0).until_end()
}

/// The first connection ends after two pages. The next one repeats the last cursor with another record.
fn repeated_cursor() -> StreamSource<String, usize> {
    let source = StreamSource::new(async |after: Option<usize>| {
        let pages = match after {
            None => vec![numbered_page(0), numbered_page(1)],
            Some(1) => vec![Page::new(vec!["other".to_owned()], 1), numbered_page(2), numbered_page(3)],
            Some(cursor) => panic!("the job has resumed at cursor {cursor}"),
        };
        Ok(stream::iter(pages.into_iter().map(Ok::<_, Cause>)))
    });
    source.until_end()
}

fn numbered_page(number: usize) -> Page<String, usize> {
    let (records, next) = page(number);
    Page::new(records, number).has_more(next.is_some())
}

/// The output commits directly, and the dead letters are staged in the same database.
async fn copy_to_tables(case: &str) {
    let database = Database::new(&variable("SERVER")).unwrap();
    let letters = PostgresSink::table(&database, &identifier());
    let output = PostgresSink::builder(database, [Table::new("output", ["job", "line"]).unwrap()]);
    let rows = if case.ends_with("-state") { numbered(lines(), LARGE) } else { lines() };
    launch(schedule(rows.map(TableRow).sink(output.build().unwrap()).dead_letters(letters))).await;
}

async fn insert_with_invalidation() {
    let pool = PgPool::connect(&variable("SERVER")).await.unwrap();
    let sink = SqlSink::each(&pool, "output", |db, row: &String| {
        Box::pin(async move {
            sqlx::query("INSERT INTO output (job, line) VALUES ($1, $2)").bind(name()).bind(row).execute(db).await?;
            Ok(())
        })
    });
    let letters = SqlSink::dead_letters(&pool, &identifier());
    launch(schedule(lines().sink(sink.on_invalidate(|| {})).dead_letters(letters))).await;
}

async fn insert_into_mysql(case: &str) {
    let pool = MySqlPool::connect(&variable("SERVER")).await.unwrap();
    let sink = SqlSink::each(&pool, "output", |db, row: &String| {
        Box::pin(async move {
            sqlx::query("INSERT INTO output (job, line) VALUES (?, ?)").bind(name()).bind(row).execute(db).await?;
            Ok(())
        })
    });
    let rows = if case.ends_with("-state") { numbered(lines(), LARGE) } else { lines() };
    launch(schedule(rows.sink(sink).dead_letters(SqlSink::dead_letters(&pool, &identifier())))).await;
}
