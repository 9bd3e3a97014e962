//! A table as a one-trait sink.

use async_trait::async_trait;
use ratified_runtime::{
    Capabilities, ErrorScope, SinkError,
    direct::{CommittedPosition, Direct, DirectSink, Marker, Spool},
};

use super::{
    choices::Choice,
    database::{Database, Write},
    link::{Link, Objects},
    table::{Row, Table},
};

pub(super) fn direct<R: Row>(link: &Link) -> Direct<Table<R>> {
    let spool = Objects { link: link.clone(), prefix: format!("{}/spool/", R::TABLE) };
    Direct::new(Table::new(link)).write_ahead(Spool::store(spool))
}

pub(super) struct Transaction<R> {
    rows: Vec<R>,
    /// The database's count at `begin`.
    failovers: u64,
    began_at: Option<CommittedPosition>,
}

fn marker_name<R: Row>(key: &str) -> String {
    format!("{}/marker/{key}", R::TABLE)
}

#[async_trait]
impl<R: Row> DirectSink for Table<R> {
    type Record = R;
    type Transaction = Transaction<R>;

    fn destination(&self) -> String {
        R::TABLE.to_owned()
    }

    fn capabilities(&self) -> Capabilities {
        self.declared()
    }

    async fn begin(&self, _: &str) -> Result<Transaction<R>, SinkError> {
        self.link.read(|database| Transaction { rows: Vec::new(), failovers: database.failovers, began_at: None }).await
    }

    fn begins_at(&self, transaction: &mut Transaction<R>, position: &CommittedPosition) {
        transaction.began_at = Some(position.clone());
    }

    async fn write(&self, transaction: &mut Transaction<R>, rows: &[R]) -> Result<(), SinkError> {
        self.check_write(transaction.rows.len(), rows).await?;
        transaction.rows.extend_from_slice(rows);
        Ok(())
    }

    async fn try_write(
        &self,
        transaction: &mut Transaction<R>,
        rows: &[R],
    ) -> Result<Result<(), SinkError>, SinkError> {
        match self.write(transaction, rows).await {
            Err(error) if self.link.sim.has(Choice::Savepoints) && error.scope() == ErrorScope::Record => {
                Ok(Err(error))
            }
            written => written.map(Ok),
        }
    }

    async fn flush(&self, transaction: &mut Transaction<R>) -> Result<(), SinkError> {
        self.check_flush(&transaction.rows).await
    }

    async fn commit(&self, transaction: Transaction<R>, marker: Marker<'_>) -> Result<(), SinkError> {
        if let Some(Ok((previous, _))) = marker.positions.map(|positions| positions.decode::<u64>()) {
            let began_at = transaction.began_at.as_ref().and_then(|position| position.decode().ok());
            if began_at != Some(previous) {
                self.link.sim.world.violate(format!("a commit follows {previous:?}, but began at {began_at:?}"));
            }
        }
        let name = marker_name::<R>(marker.key);
        let label = format!("compare and set {name}");
        let previous = marker.previous.map(Vec::from);
        let value = Vec::from(marker.value);
        let conflict = marker.conflict();
        let one_in = if transaction.rows.is_empty() { 100 } else { 12 };
        let commit = move |database: &mut Database| {
            if database.failovers != transaction.failovers {
                return Err(SinkError::indeterminate("the connection was closed"));
            }
            if database.get(&name) != previous {
                return Err(conflict);
            }
            database.apply(Write { objects: vec![(name, Some(value))], ..R::insert(transaction.rows) });
            Ok(())
        };
        if !self.link.sim.strikes(Choice::LateResponse, one_in) {
            return self.link.write(&label, commit).await?;
        }
        // The caller times out while the server is still working.
        let link = self.link.clone();
        link.until_running().await;
        link.life().met_fault = true;
        tokio::spawn(async move {
            link.sim.world.linger(link.sim.max_commit_delay_ms()).await;
            link.apply(&format!("late {label}"), commit)
        });
        Err(SinkError::indeterminate("the commit has timed out"))
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        let value = self.link.read(|database| database.get(&marker_name::<R>(key))).await?;
        Ok(value.map(|value| String::from_utf8(value).expect("text")))
    }
}
