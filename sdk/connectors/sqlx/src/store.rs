//! Large state and spooled records, as rows of a control table.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_runtime::{Cause, SinkError, job::StateStore};

use crate::{
    Driver,
    attachments::Object,
    connection::Connection,
    control::Control,
    failure::Failure,
    statements::{Reply, Statements, from_base64, text},
};

/// In Base64, this fits the smallest default of MySQL's `max_allowed_packet`.
const PART_BYTES: usize = 1 << 20;

pub(crate) struct Store<D: Driver>(pub(crate) Arc<Control<D>>);

impl<D: Driver> Store<D> {
    /// `sql` gets the table's name. Before the table exists, the store is empty.
    async fn query(&self, sql: impl FnOnce(&str) -> String + Send) -> Result<Reply, Cause> {
        match self.0.existing_tables().await.map_err(Cause::new)? {
            Some(tables) => self.0.run(&sql(&tables.state)).await.map_err(Cause::new),
            None => Ok(Reply(Vec::new())),
        }
    }

    async fn object(&self, name: &str, content: Vec<u8>) -> Result<Object, Cause> {
        let table = self.0.tables().await.map_err(Cause::new)?.state.clone();
        Ok(Object { table, name: name.to_owned(), content })
    }

    async fn write_alone(&self, object: &Object) -> Result<(), SinkError> {
        let mut connection = self.0.connect().await?;
        let write = async {
            connection.run(D::Dialect::begin_control()).await?;
            replace(&mut connection, object).await?;
            connection.run("COMMIT").await
        };
        write.await.map_err(|failure| self.0.failed(failure))?;
        connection.release();
        Ok(())
    }
}

/// Writes an object in the connection's open transaction.
pub(crate) async fn replace<D: Driver>(connection: &mut Connection<D>, object: &Object) -> Result<(), Failure> {
    let Object { table, name, content } = object;
    let name = text::<D::Dialect>(name);
    let mut parts = content.chunks(PART_BYTES);
    let first = format!("{name}, 0, {}", D::Dialect::bytes(parts.next().unwrap_or_default()));
    // The name is usually new. A DELETE, or a read at SERIALIZABLE, would lock a range in which other jobs insert.
    if !connection.run(D::Dialect::counted(&D::Dialect::insert_if_absent(table, &first))).await?.has("1") {
        let overwrite = format!("DELETE FROM {table} WHERE name = {name}; INSERT INTO {table} VALUES ({first})");
        connection.run(overwrite).await?;
    }
    for (number, part) in (1..).zip(parts) {
        let part = D::Dialect::bytes(part);
        connection.run(format!("INSERT INTO {table} VALUES ({name}, {number}, {part})")).await?;
    }
    Ok(())
}

#[async_trait]
impl<D: Driver> StateStore for Store<D> {
    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Cause> {
        self.write_alone(&self.object(name, content).await?).await.map_err(Cause::new)
    }

    async fn put_for_commit(&self, client: &str, name: &str, content: Vec<u8>) -> Result<(), Cause> {
        let object = self.object(name, content).await?;
        let Some(job) = self.0.job() else { return self.write_alone(&object).await.map_err(Cause::new) };
        match job.deciding.attach(&self.0.pool, client, object) {
            Some(object) => self.write_alone(&object).await.map_err(Cause::new),
            None => Ok(()), // The client's open transaction has taken the object, and writes it with its commit.
        }
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        // A spooled transaction may be tried out, and so read back, before the decision has written it.
        if let Some(content) = self.0.job().and_then(|job| job.deciding.get(name)) {
            return Ok(Some(content));
        }
        let name = text::<D::Dialect>(name);
        let value = D::Dialect::BASE64_VALUE;
        let Reply(parts) =
            self.query(|table| format!("SELECT {value} FROM {table} WHERE name = {name} ORDER BY part")).await?;
        let parts: Vec<_> = parts.iter().map(|part| from_base64(part)).collect::<Result<_, _>>().map_err(Cause::new)?;
        Ok((!parts.is_empty()).then(|| parts.concat()))
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        // Every start lists the spool, and this is its only call of a dead-letter sink.
        if self.0.has_letters {
            self.0.letter_table().await.map_err(Cause::new)?;
        }
        Ok(self.query(|table| format!("SELECT name FROM {table} WHERE part = 0")).await?.0)
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        self.query(|table| format!("DELETE FROM {table} WHERE name = {}", text::<D::Dialect>(name))).await.map(drop)
    }
}
