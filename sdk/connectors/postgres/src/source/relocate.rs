//! Positions for the commands `seek` and `accept`. An empty key is the position before the first row.

use std::time::SystemTime;

use ratified_runtime::job::{Relocate, Relocation};
use tokio_postgres::types::Type;

use super::{
    PostgresPosition,
    error::ReadError,
    key::{self, Key},
    poll::Scope,
    query::{MAX_COUNTED, Sql},
};

const DOING: &str = "find the new position";

type Moved = Option<Relocation<PostgresPosition>>;

impl Scope<'_> {
    pub(super) async fn relocate(&self, request: &Relocate, committed: &PostgresPosition) -> Result<Moved, ReadError> {
        let values = committed.values();
        let start = Key::new();
        let target = match request {
            Relocate::Start => Key::new(),
            Relocate::End => self.key_from(&self.query.first(&start, "DESC")).await?,
            Relocate::Time(time) => self.key_before(time).await?,
            Relocate::At(text) => self.key_at(text).await?,
            _ => return Err(ReadError::Refused(format!("a PostgreSQL query does not support the move {request:?}"))),
        };
        let position = self.position_at(&target).await?;
        if target.is_empty() && values.is_empty() {
            return Ok(None);
        }
        let position = Some(position).filter(|_| !target.is_empty());
        if self.check_query(committed).is_err() {
            let effect = "may repeat rows, because the stored position is another query's";
            return Ok(Some(Relocation::back(position, effect)));
        }
        let current = key::parse(self.session, &self.columns, &values).await?;
        let repeated = if current.is_empty() { 0 } else { self.count(&target, &current).await? };
        Ok(Some(match position {
            Some(position) if repeated == 0 => {
                Relocation::forward(position, format!("skips {}", rows(self.count(&current, &target).await?)))
            }
            position => Relocation::back(position, format!("repeats {}", rows(repeated))),
        }))
    }

    pub(super) async fn rebind_to_query(&self, committed: &PostgresPosition) -> Result<PostgresPosition, ReadError> {
        self.position_at(&key::parse(self.session, &self.columns, &committed.values()).await?).await
    }

    pub(super) async fn count(&self, after: &Key, until: &Key) -> Result<u64, ReadError> {
        Ok(self.row("count rows", &self.query.count(after, until)).await?.try_get::<_, i64>(0)?.unsigned_abs())
    }

    pub(super) fn has_time_position(&self) -> bool {
        self.columns.first().is_some_and(|first| [Type::TIMESTAMP, Type::TIMESTAMPTZ, Type::DATE].contains(&first.kind))
    }

    async fn position_at(&self, key: &Key) -> Result<PostgresPosition, ReadError> {
        let mut position = PostgresPosition::default();
        if key.is_empty() {
            return Ok(position);
        }
        let hash = self.rows(DOING, &self.query.hash_at(key)).await?.first().map(|row| row.try_get(0)).transpose()?;
        position.advance(key::format(self.session, self.query, key).await?, hash.unwrap_or_default(), 0);
        position.restart_window(); // Restarts the count of rows that reveals skipped ones.
        self.bind_with_new_row(&mut position); // Records the query and the session settings behind the row's hash.
        Ok(position)
    }

    async fn key_from(&self, sql: &Sql<'_>) -> Result<Key, ReadError> {
        Ok(key::of_first_row_or_empty(&self.rows(DOING, sql).await?)?)
    }

    async fn key_before(&self, time: &SystemTime) -> Result<Key, ReadError> {
        if !self.has_time_position() {
            return Err(ReadError::Refused(format!(
                "cannot seek to a time, because position column {} is not a timestamp or date; give a value of it \
                 instead",
                self.query.names()
            )));
        }
        self.key_from(&self.query.last_position_before(time)).await
    }

    async fn key_at(&self, text: &str) -> Result<Key, ReadError> {
        let count = self.columns.len();
        let value = |text: &str| if count == 1 { text } else { text.trim() }.to_owned();
        let values: Vec<_> = text.splitn(count, ',').map(value).collect();
        if values.len() < count {
            return Err(ReadError::Refused(format!(
                "position {text:?} needs a value for each of {}, separated by commas",
                self.query.names()
            )));
        }
        key::parse(self.session, &self.columns, &values).await
    }
}

fn rows(count: u64) -> String {
    match count {
        1 => "1 row".to_owned(),
        MAX_COUNTED.. => format!("at least {count} rows"),
        _ => format!("{count} rows"),
    }
}
