//! `check_handler` passes correct handlers, and names the mistake of each wrong one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::UNIX_EPOCH,
};

use ratified::{prelude::*, testkit::check_handler};
use ratified_sqlx::Driver as _;

use crate::{
    bank::{Bank, Db, Payment, Sink, book},
    drivers::Pool,
};

on_every_driver!(correct: correct_handlers_pass);
on_every_driver!(wrong: each_mistake_is_named, a_test_that_proves_nothing_fails);

const TABLES: &str =
    "CREATE TABLE names (n serial, name bigint UNIQUE); CREATE TABLE posts (author bigint, number bigint)";
const RESET: &str = "DELETE FROM names; DELETE FROM posts; DELETE FROM ledger; UPDATE balances SET cents = 0";
const READ: &str = "SELECT concat(coalesce(name, -1), ':', number) FROM posts LEFT JOIN names ON n = author ORDER BY 1";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Style {
    Plain,
    Cached,
    CachedBatch,
    PoolReadPerInput,
    PoolRead,
    PoolWrite,
    OwnLock,
    UnclearedIds,
    ClearedOnlyAtBegin,
    CountsInMemory,
    IgnoresOtherWriters,
    Clock,
    Commits,
    BatchDropsRepeats,
    BatchRejectsRepeats,
}

/// Numbers the posts of each author, who is the payment's id.
struct Indexer<DB: Db> {
    style: Style,
    pool: Pool<DB>,
    ids: Mutex<BTreeMap<i64, i64>>,
    counts: Mutex<BTreeMap<i64, i64>>,
    /// The number of posts after this sink's last write.
    written: Mutex<i64>,
}

impl<DB: Db> Indexer<DB> {
    fn clear(&self) {
        self.ids.lock().unwrap().clear();
        self.counts.lock().unwrap().clear();
    }

    async fn author(&self, db: &mut DB::Connection, name: i64) -> Result<i64, BoxError> {
        if let Some(id) = self.ids.lock().unwrap().get(&name) {
            return Ok(*id);
        }
        if DB::number(db, format!("SELECT count(*) FROM names WHERE name = {name}")).await? == 0 {
            DB::exec(db, format!("INSERT INTO names (name) VALUES ({name})")).await?;
        }
        let id = DB::number(db, format!("SELECT n FROM names WHERE name = {name}")).await?;
        self.ids.lock().unwrap().insert(name, id);
        Ok(id)
    }

    async fn post(&self, db: &mut DB::Connection, payment: &Payment) -> Result<(), BoxError> {
        let total = || "SELECT count(*) FROM posts".to_owned();
        book::<DB>(db, payment).await?;
        match self.style {
            Style::Cached | Style::CachedBatch | Style::ClearedOnlyAtBegin | Style::CountsInMemory => {}
            Style::UnclearedIds => self.counts.lock().unwrap().clear(),
            // It notices a rollback by itself, but not another writer.
            Style::IgnoresOtherWriters => {
                if DB::number(db, total()).await? < *self.written.lock().unwrap() {
                    self.clear();
                }
                let stored = DB::number(db, total()).await?;
                *self.written.lock().unwrap() = stored + 1;
            }
            Style::OwnLock => book::<DB>(&mut self.pool.connection().await, payment).await?,
            Style::Commits => DB::exec(db, "COMMIT".to_owned()).await?,
            _ => self.clear(),
        }
        let author = self.author(db, payment.id).await?;
        let query = format!("SELECT count(*) FROM posts WHERE author = {author}");
        let cached = self.counts.lock().unwrap().get(&author).copied();
        let count = match (cached, self.style) {
            (Some(count), _) => count,
            (_, Style::CountsInMemory) => 0,
            (_, Style::Clock) => i64::try_from(UNIX_EPOCH.elapsed()?.as_secs())?,
            (_, Style::PoolRead | Style::PoolReadPerInput) => {
                DB::number(&mut self.pool.connection().await, query).await?
            }
            _ => DB::number(db, query).await?,
        };
        self.counts.lock().unwrap().insert(author, count + 1);
        let insert = format!("INSERT INTO posts VALUES ({author}, {count})");
        match self.style {
            Style::PoolWrite => DB::exec(&mut self.pool.connection().await, insert).await,
            _ => DB::exec(db, insert).await,
        }
    }

    async fn post_all(self: Arc<Self>, db: &mut DB::Connection, batch: &[Payment]) -> Result<(), BoxError> {
        let mut seen = BTreeSet::new();
        for payment in batch {
            match (seen.insert(payment.id), self.style) {
                (false, Style::BatchDropsRepeats) => {}
                (false, Style::BatchRejectsRepeats) => return Err(Cause::invalid_record("a repeated key").into()),
                _ => self.post(db, payment).await?,
            }
        }
        Ok(())
    }
}

fn sink<DB: Db>(pool: &Pool<DB>, style: Style) -> Sink<DB> {
    let (ids, counts, written) = Default::default();
    let indexer = Arc::new(Indexer { style, pool: pool.clone(), ids, counts, written });
    let cache = indexer.clone();
    let sink = if matches!(style, Style::CachedBatch | Style::BatchDropsRepeats | Style::BatchRejectsRepeats) {
        SqlSink::batch(pool, "posts", move |db, batch| Box::pin(indexer.clone().post_all(db, batch)))
    } else {
        SqlSink::each(pool, "posts", move |db, one| Box::pin(indexer.clone().post_all(db, std::slice::from_ref(one))))
    };
    match style {
        Style::Cached | Style::CachedBatch => sink.on_invalidate(move || cache.clear()),
        Style::ClearedOnlyAtBegin | Style::Plain => sink.on_begin(move |_, position: Option<&i64>| {
            cache.clear();
            Box::pin(async move { Ok(position.is_some()) })
        }),
        _ => sink.transaction_per_input(style == Style::PoolReadPerInput),
    }
}

/// The fourth record is rejected.
async fn check<DB: Db>(pool: &Pool<DB>, style: Style, count: i64, reset: &str, read: &str) -> Result<(), String> {
    let records = (0..count).map(|index| Payment { id: index % 2, cents: i64::from(index != 3) });
    check_handler(records, || sink(pool, style))
        .reset(|| async { Pool::<DB>::execute(&mut pool.connection().await, reset).await })
        .read(|| async { Pool::<DB>::query(&mut pool.connection().await, read).await })
        .await
        .map_err(|mistake| format!("{mistake:?}"))
}

async fn correct_handlers_pass<DB: Db>(bank: Bank<DB>) {
    bank.sql(TABLES);
    for (style, count) in
        [(Style::Plain, 4), (Style::Cached, 4), (Style::CachedBatch, 20), (Style::PoolReadPerInput, 4)]
    {
        assert_eq!(check(&bank.pool, style, count, RESET, READ).await, Ok(()), "{style:?}");
    }
    assert_eq!(bank.sql("SELECT count(*) FROM ratified_sqlx_markers WHERE name LIKE 'check%'"), "0");
}

async fn each_mistake_is_named<DB: Db>(bank: Bank<DB>) {
    bank.sql(TABLES);
    for (style, expected) in [
        (Style::PoolWrite, "this run:  [\"-1:0\"]\nLikely mistake: the handler writes through the pool"),
        (Style::PoolRead, "the handler reads through the pool"),
        (Style::UnclearedIds, "keeps data that was rolled back"),
        (Style::ClearedOnlyAtBegin, "a rollback to a savepoint"),
        (Style::CountsInMemory, "state in memory"),
        (Style::IgnoresOtherWriters, "stale after another copy"),
        (Style::Clock, "depends on time"),
        (Style::BatchDropsRepeats, "treats a batch differently"),
        (Style::BatchRejectsRepeats, "rejected together, but accepted apart"),
        (Style::Commits, "ended its transaction"),
        (Style::OwnLock, "waits for a lock\nLikely mistake: the handler waits for its own lock"),
    ] {
        let mistake = check(&bank.pool, style, 5, RESET, READ).await.err().unwrap_or_default();
        assert!(mistake.contains(expected), "{style:?}: {mistake}");
    }
}

async fn a_test_that_proves_nothing_fails<DB: Db>(bank: Bank<DB>) {
    bank.sql(TABLES);
    for (count, reset, read, expected) in [
        (1, RESET, READ, "at least 2 records"),
        (4, RESET, "SELECT reason FROM rejects", "leave `read` unchanged; 1 of 4 were rejected"),
        (2, "DELETE FROM ledger", READ, "`reset` leaves something behind"),
        (2, RESET, "SELECT missing FROM posts", "`read` failed"),
    ] {
        let mistake = check(&bank.pool, Style::Plain, count, reset, read).await.unwrap_err();
        assert!(mistake.contains(expected), "{mistake}");
    }
}
