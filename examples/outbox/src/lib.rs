//! A shop that stores each order in PostgreSQL and publishes a message about it atomically, without an outbox table.
//!
//! It uses a *half message*, which is prepared in the topic but stays invisible until it is committed:
//!
//! 1. Send the half message.
//! 2. In one database transaction, store the order and the decision to commit the message.
//! 3. Commit the message. If the process dies first, the coordinator sends a *check-back* to any instance of the shop,
//!    which reads the decision from the database.
//!
//! [`Shop`] takes orders, [`deliver`] consumes the messages, and [`compare`] checks the result.

mod comparison;

use std::{str::FromStr, sync::Arc, time::Duration};

use ratified::{
    CoordinatorApi, TwoPhaseSink, TxnQuery, TxnState,
    half::{HalfMessages, HalfMessagesBuilder},
    job::{Read, Source as _},
    topic::{Message, Topic, TopicPosition, TopicReader},
};
use ratified_postgres::{
    Database, DecisionRow,
    tokio_postgres::{self, Client, Config, NoTls},
};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

pub use self::comparison::{Comparison, compare};

/// Any error of the shop.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The group that all instances of the shop belong to. Any of them can resolve the messages of another.
const GROUP: &str = "shop";
/// The number of orders that are processed concurrently.
const WORKERS: i64 = 4;
/// The delay between retries, and between polls.
const PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of messages that the consumer stores in one transaction.
const BATCH: usize = 1000;

/// An order, and the message about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Order {
    /// The order number, which is unique.
    pub number: i64,
    /// The price in cents.
    pub cents: i64,
}

/// The shop's database schema, created if it is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schema {
    database: Config,
    name: String,
}

impl Schema {
    /// Refers to the schema `name` in the database at `url`, without connecting.
    ///
    /// # Errors
    /// The URL is invalid, or the name has characters other than `a-z 0-9 _`.
    pub fn new(url: &str, name: &str) -> Result<Self, Error> {
        if name.is_empty() || !name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_') {
            return Err(format!("invalid schema name {name:?}; use a-z 0-9 _").into());
        }
        let mut database = Config::from_str(url)?;
        database.options(format!("-c search_path={name}"));
        Ok(Self { database, name: name.to_owned() })
    }

    /// Opens a connection whose search path is the shop's schema.
    ///
    /// # Errors
    /// A database error.
    pub async fn connect(&self) -> Result<Client, Error> {
        let (client, connection) = self.database.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// Returns the table in which database transactions record their decision about a message.
    ///
    /// # Errors
    /// The name is too long.
    pub fn decisions(&self) -> Result<DecisionRow, Error> {
        Ok(DecisionRow::new(Database::from_config(self.database.clone()), &self.name)?)
    }

    /// Creates any missing tables.
    ///
    /// # Errors
    /// A database error.
    pub async fn make(&self) -> Result<(), Error> {
        self.decisions()?.make().await?;
        let tables = "CREATE TABLE IF NOT EXISTS purchase (number bigint PRIMARY KEY, cents bigint NOT NULL);
            CREATE TABLE IF NOT EXISTS delivery (number bigint NOT NULL, cents bigint NOT NULL);
            CREATE TABLE IF NOT EXISTS consumer (one int PRIMARY KEY, place text);
            INSERT INTO consumer VALUES (1, NULL) ON CONFLICT DO NOTHING";
        Ok(self.connect().await?.batch_execute(tables).await?)
    }
}

/// Configures the shop's half messages, with a check callback that queries the database.
///
/// # Errors
/// See [`Schema::decisions`].
pub fn half_messages<S: TwoPhaseSink<Record = Message>>(
    schema: &Schema,
    instance: &str,
    sink: S,
    coordinator: CoordinatorApi,
) -> Result<HalfMessagesBuilder<S>, Error> {
    let decisions = schema.decisions()?;
    let builder = HalfMessages::builder(GROUP.parse()?, instance, sink, coordinator);
    Ok(builder.serve_checks(move |check| {
        let decisions = decisions.clone();
        async move { decisions.answer(&check).await }
    }))
}

/// An instance of the shop.
pub struct Shop<S: TwoPhaseSink<Record = Message>> {
    schema: Schema,
    decisions: DecisionRow,
    messages: HalfMessages<S>,
}

impl<S: TwoPhaseSink<Record = Message>> Shop<S> {
    /// Creates an instance that stores orders in `schema` and publishes through `messages`.
    ///
    /// # Errors
    /// See [`Schema::decisions`].
    pub fn new(schema: Schema, messages: HalfMessages<S>) -> Result<Self, Error> {
        Ok(Self { decisions: schema.decisions()?, schema, messages })
    }

    /// Stores an order and publishes its message atomically.
    ///
    /// After an error, the order may or may not be stored. The caller must retry, which skips a stored order.
    async fn take(&self, client: &mut Client, order: Order) -> Result<(), Error> {
        if client.query_opt("SELECT FROM purchase WHERE number = $1", &[&order.number]).await?.is_some() {
            return Ok(());
        }
        let text = serde_json::to_vec(&order)?;
        let message = self.messages.send(vec![Message::new(text).with_key(order.number.to_string())]).await?;
        let txn = client.transaction().await?;
        // Record the decision first, so that a concurrent check-back waits for this transaction.
        self.decisions.commit_in(&txn, message.id()).await?;
        let insert = "INSERT INTO purchase (number, cents) VALUES ($1, $2)";
        txn.execute(insert, &[&order.number, &order.cents]).await?;
        txn.commit().await?;
        // If the process dies before this commit, a check-back resolves the message.
        Ok(message.commit().await?)
    }

    /// Processes the orders `1..=count` concurrently, and retries each until it succeeds.
    async fn take_orders(self: &Arc<Self>, count: i64) -> Result<(), Error> {
        let mut workers = JoinSet::new();
        for first in 1..=WORKERS.min(count) {
            let shop = self.clone();
            let step = usize::try_from(WORKERS)?;
            workers.spawn(async move {
                let mut client = None;
                for number in (first..=count).step_by(step) {
                    let order = Order { number, cents: number * 7 % 10_000 };
                    while let Err(error) = shop.take_with(&mut client, order).await {
                        tracing::warn!(number, %error, "retrying an order");
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            });
        }
        tokio::select! {
            error = self.messages.failed() => Err(error.into()),
            taken = async { while let Some(taken) = workers.join_next().await { taken? } Ok(()) } => taken,
        }
    }

    /// Processes the orders `1..=count`, and runs a consumer until all their messages are delivered.
    ///
    /// # Errors
    /// Publishing has failed permanently, or the topic cannot be read.
    pub async fn run(
        self: &Arc<Self>,
        count: i64,
        coordinator: &CoordinatorApi,
        messages: &Topic,
    ) -> Result<(), Error> {
        let taken = async {
            self.take_orders(count).await?;
            until_settled(coordinator).await
        };
        tokio::select! {
            taken = taken => taken?,
            error = keep_delivering(messages, &self.schema) => return Err(error),
        }
        deliver(messages.reader().until_end(), &mut self.schema.connect().await?).await
    }

    /// Processes an order on the connection in `client`. After an error, the next call opens a new connection.
    async fn take_with(&self, client: &mut Option<Client>, order: Order) -> Result<(), Error> {
        let mut connected = match client.take() {
            Some(client) => client,
            None => self.schema.connect().await?,
        };
        self.take(&mut connected, order).await?;
        *client = Some(connected);
        Ok(())
    }
}

/// Waits until every prepared message of the group is decided, and each decision is applied.
///
/// Messages that were begun but never prepared are ignored. Their database transaction never started, and all orders
/// are already stored.
async fn until_settled(coordinator: &CoordinatorApi) -> Result<(), Error> {
    for state in [TxnState::Prepared, TxnState::Committing, TxnState::Aborting] {
        let client_prefix = Some(format!("{GROUP}~"));
        let query = TxnQuery { state: Some(state), client_prefix, ..TxnQuery::default() };
        while !coordinator.txns(&query).await?.items.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// The consumer, usually a separate service. It stores each message and its read position in one transaction, so kills
/// and concurrent consumers lose and duplicate nothing.
///
/// # Errors
/// An error from the topic or the database.
pub async fn deliver(mut messages: TopicReader, client: &mut Client) -> Result<(), Error> {
    'from_known_place: loop {
        let stored = client.query_one("SELECT place FROM consumer", &[]).await?;
        let mut stored: Option<String> = stored.try_get(0)?;
        let position = stored.as_deref().map(serde_json::from_str::<TopicPosition>).transpose()?;
        let seek = messages.seek(position.as_ref()).await;
        seek.map_err(|why| format!("cannot resume the topic at the position stored in this schema: {why}"))?;
        loop {
            let read = match messages.read(BATCH).await.map_err(|why| format!("the topic cannot be read: {why}"))? {
                Read::Records(read) => read,
                Read::Idle => continue,
                Read::End => return Ok(()),
            };
            let orders = read.iter().map(|read| serde_json::from_slice(&read.message.payload));
            let orders = orders.collect::<Result<Vec<Order>, _>>()?;
            let (numbers, cents): (Vec<i64>, Vec<i64>) = orders.iter().map(|order| (order.number, order.cents)).unzip();
            let position = Some(serde_json::to_string(&messages.position())?);
            let txn = client.transaction().await?;
            let advance = "UPDATE consumer SET place = $1 WHERE place IS NOT DISTINCT FROM $2";
            // Advance the stored position only if it is still the one that this consumer started from.
            if txn.execute(advance, &[&position, &stored]).await? == 0 {
                // Another consumer was faster, or one that was killed had just committed.
                txn.rollback().await?;
                continue 'from_known_place;
            }
            let insert = "INSERT INTO delivery (number, cents) SELECT * FROM unnest($1::bigint[], $2::bigint[])";
            txn.execute(insert, &[&numbers, &cents]).await?;
            txn.commit().await?;
            stored = position;
        }
    }
}

/// Runs the consumer, and restarts it after database errors. Returns the first error of any other kind.
async fn keep_delivering(messages: &Topic, schema: &Schema) -> Error {
    loop {
        let delivered = async { deliver(messages.reader(), &mut schema.connect().await?).await };
        if let Err(error) = delivered.await {
            if !error.is::<tokio_postgres::Error>() {
                return error;
            }
            tracing::warn!(%error, "restarting the consumer from its stored position");
            tokio::time::sleep(PAUSE).await;
        }
    }
}
