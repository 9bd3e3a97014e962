//! Requests to Pulsar's transaction coordinators, each on the broker that owns it.

use std::{
    collections::{HashMap, VecDeque},
    fmt,
    str::FromStr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use magnetar_proto::pb::{self, BaseCommand, ServerError, TxnAction};
use ratified_runtime::Outcome;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};

use super::{Client, command, connection::Connection};
use crate::{
    error::{Error, Result},
    lock::lock,
    topic::Topic,
};

const REMEMBERED_OUTCOMES: usize = 1024;
/// A coordinator repeats an end every second by itself, unless it takes the error for permanent.
const REDELIVERY_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TxnId {
    pub(crate) coordinator: u64,
    pub(crate) number: u64,
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.coordinator, self.number)
    }
}

impl FromStr for TxnId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (coordinator, number) = text.split_once(':').unwrap_or_default();
        Ok(Self { coordinator: coordinator.parse()?, number: number.parse()? })
    }
}

pub(crate) struct Coordinators {
    client: Arc<Client>,
    /// Chooses `own`. A topic's writers share a coordinator, so that each can free a partition that another one blocks.
    choice: u32,
    /// The one that begins this process's transactions.
    own: OnceCell<u64>,
    connections: Mutex<HashMap<u64, Arc<Connection>>>,
    /// The latest outcomes that this process knows.
    outcomes: Mutex<VecDeque<(TxnId, Outcome)>>,
    /// Whether `discard` may send an abort straight to a partition. Cleared once a broker has rejected that.
    may_end_on_partitions: AtomicBool,
}

fn assignments() -> Topic {
    Topic { namespace: "pulsar/system".to_owned(), name: "transaction_coordinator_assign".to_owned() }
}

fn disabled() -> Error {
    Error::Permanent(
        "transactions are disabled; set transactionCoordinatorEnabled=true on the brokers, and in a cluster also run \
         `pulsar initialize-transaction-coordinator-metadata`"
            .to_owned(),
    )
}

impl Coordinators {
    pub(crate) fn new(client: Arc<Client>, output: &Topic) -> Self {
        let choice = crc32c::crc32c(output.to_string().as_bytes());
        Self {
            client,
            choice,
            own: OnceCell::new(),
            connections: Mutex::default(),
            outcomes: Mutex::default(),
            may_end_on_partitions: AtomicBool::new(true),
        }
    }

    pub(crate) fn remember(&self, txn: TxnId, outcome: Outcome) {
        let mut outcomes = lock(&self.outcomes);
        outcomes.push_front((txn, outcome));
        outcomes.truncate(REMEMBERED_OUTCOMES);
    }

    pub(crate) fn outcome(&self, txn: TxnId) -> Option<Outcome> {
        let outcomes = lock(&self.outcomes);
        outcomes.iter().find(|(other, _)| *other == txn).map(|(_, outcome)| *outcome)
    }

    /// Fails if transactions are disabled.
    pub(crate) async fn own(&self) -> Result<u64> {
        let choose = async || {
            let count =
                self.client.partition_count(&assignments()).await?.filter(|count| *count > 0).ok_or_else(disabled)?;
            let chosen = u64::from(self.choice) % u64::from(count);
            self.connect(chosen).await.map(|_| chosen)
        };
        self.own.get_or_try_init(choose).await.copied()
    }

    async fn connect(&self, tc_id: u64) -> Result<Arc<Connection>> {
        if let Some(connection) = lock(&self.connections).get(&tc_id).filter(|connection| connection.is_open()) {
            return Ok(connection.clone());
        }
        let topic = Topic { name: format!("{}-partition-{tc_id}", assignments().name), ..assignments() };
        let connection =
            self.client.broker_of(&topic).await.map_err(|error| error.during(format!("cannot look up {topic}")))?;
        let request_id = connection.new_id();
        let request = pb::CommandTcClientConnectRequest { request_id, tc_id, ..Default::default() };
        let response =
            connection.request(request_id, &command!(TcClientConnectRequest, tc_client_connect_request: request));
        let connected = response.await.map(|response| response.tc_client_connect_response.unwrap_or_default());
        match connected.and_then(|response| Error::check(response.error, response.message.as_deref())) {
            Err(error) if error.is(ServerError::NotAllowedError) => return Err(disabled()),
            checked => checked?,
        }
        lock(&self.connections).insert(tc_id, connection.clone());
        Ok(connection)
    }

    /// Each request is safe to repeat, so one that reaches a coordinator's former broker is sent to its new one.
    async fn call<T>(
        &self,
        tc_id: u64,
        request: impl Fn(u64) -> BaseCommand,
        read: impl Fn(BaseCommand) -> Result<T>,
    ) -> Result<T> {
        let attempt = async || {
            let connection = self.connect(tc_id).await?;
            let id = connection.new_id();
            let response = connection.request(id, &request(id));
            read(*response.await?)
        };
        match attempt().await {
            Err(error) if error.is(ServerError::TransactionCoordinatorNotFound) => {
                lock(&self.connections).remove(&tc_id);
                attempt().await
            }
            result => result,
        }
    }

    pub(crate) async fn begin(&self, timeout: Duration) -> Result<TxnId> {
        let tc_id = self.own().await?;
        let txn_ttl_millis = Some(timeout.as_millis() as u64);
        let request = |request_id| {
            let new = pb::CommandNewTxn { request_id, txn_ttl_millis, tc_id: Some(tc_id), scalable: None };
            command!(NewTxn, new_txn: new)
        };
        let read = |response: BaseCommand| {
            let response = response.new_txn_response.unwrap_or_default();
            Error::check(response.error, response.message.as_deref())?;
            Ok(TxnId { coordinator: response.txnid_most_bits(), number: response.txnid_least_bits() })
        };
        self.call(tc_id, request, read).await.map_err(|error| error.during("cannot begin a Pulsar transaction"))
    }

    /// Must precede the transaction's first message to each partition.
    pub(crate) async fn add_partitions(&self, txn: TxnId, partitions: Vec<String>) -> Result<()> {
        let txnid_most_bits = Some(txn.coordinator);
        let txnid_least_bits = Some(txn.number);
        let request = |request_id| {
            let partitions = partitions.clone();
            let add = pb::CommandAddPartitionToTxn {
                request_id,
                txnid_most_bits,
                txnid_least_bits,
                partitions,
                scalable: None,
            };
            command!(AddPartitionToTxn, add_partition_to_txn: add)
        };
        let read = |response: BaseCommand| {
            let response = response.add_partition_to_txn_response.unwrap_or_default();
            Error::check(response.error, response.message.as_deref())
        };
        let added = self.call(txn.coordinator, request, read).await;
        added.map_err(|error| error.during(format!("cannot write in Pulsar transaction {txn}")))
    }

    async fn end(&self, txn: TxnId, action: TxnAction) -> Result<()> {
        let txnid_most_bits = Some(txn.coordinator);
        let txnid_least_bits = Some(txn.number);
        let txn_action = Some(action.into());
        let request = |request_id| {
            let end = pb::CommandEndTxn { request_id, txnid_most_bits, txnid_least_bits, txn_action, scalable: None };
            command!(EndTxn, end_txn: end)
        };
        let read = |response: BaseCommand| {
            let response = response.end_txn_response.unwrap_or_default();
            Error::check(response.error, response.message.as_deref())
        };
        self.call(txn.coordinator, request, read).await?;
        self.remember(txn, if action == TxnAction::Commit { Outcome::Committed } else { Outcome::Aborted });
        Ok(())
    }

    /// Whether the coordinator has finished with a transaction, and will deliver its end to no further partition.
    pub(crate) async fn has_forgotten(&self, txn: TxnId) -> Result<bool> {
        match self.add_partitions(txn, Vec::new()).await {
            // Another role's transaction has the same code.
            Err(error) if error.is(ServerError::TransactionNotFound) => Ok(!error.to_string().contains("owner")),
            Err(error) if error.is(ServerError::InvalidTxnStatus) => Ok(false),
            added => added.map(|()| false),
        }
    }

    /// Aborts an open transaction, or makes the coordinator deliver the end of any other again.
    pub(crate) async fn finish(&self, txn: TxnId) -> Result<()> {
        for action in [TxnAction::Abort, TxnAction::Commit] {
            match self.end(txn, action).await {
                Err(error) if error.is(ServerError::InvalidTxnStatus) => {}
                Err(error) if error.is(ServerError::TransactionNotFound) => break,
                ended => return ended.map_err(|error| error.during(format!("cannot end Pulsar transaction {txn}"))),
            }
        }
        Ok(())
    }

    /// Waits for the coordinator to deliver the end of a decided transaction.
    pub(crate) async fn until_forgotten(&self, txn: TxnId) -> Result<()> {
        let deadline = Instant::now() + REDELIVERY_DELAY;
        while Instant::now() < deadline {
            if self.has_forgotten(txn).await? {
                return Ok(());
            }
            sleep(REDELIVERY_DELAY / 60).await;
        }
        self.finish(txn).await?;
        if self.has_forgotten(txn).await? {
            return Ok(());
        }
        Err(Error::Unavailable(format!("Pulsar transaction {txn} has not ended on all its partitions yet")))
    }

    /// Aborts a [forgotten](Self::has_forgotten) transaction on a partition that has missed its end.
    ///
    /// Only a superuser may send that abort. Any other role ends an empty transaction there. The partition then aborts
    /// the forgotten one by itself, but only if the coordinator has no older transaction open.
    pub(crate) async fn discard(&self, txn: TxnId, partition: &Topic) -> Result<()> {
        if self.may_end_on_partitions.load(Relaxed) {
            match self.abort_on(txn, partition).await {
                Err(error) if error.is(ServerError::TransactionNotFound) || !error.is_temporary() => {
                    self.may_end_on_partitions.store(false, Relaxed);
                }
                aborted => return aborted,
            }
        }
        let empty = self.begin(self.client.pulsar.timeout).await?;
        self.add_partitions(empty, vec![partition.to_string()]).await?;
        self.commit(empty).await
    }

    async fn abort_on(&self, txn: TxnId, partition: &Topic) -> Result<()> {
        let connection = self.client.broker_of(partition).await?;
        let request_id = connection.new_id();
        let request = pb::CommandEndTxnOnPartition {
            request_id,
            txnid_most_bits: Some(txn.coordinator),
            txnid_least_bits: Some(txn.number),
            topic: Some(partition.to_string()),
            txn_action: Some(TxnAction::Abort.into()),
            // The broker reads this as -1, which ends no other transaction.
            txnid_least_bits_of_low_watermark: Some(u64::MAX),
        };
        let response = connection.request(request_id, &command!(EndTxnOnPartition, end_txn_on_partition: request));
        let response = response.await?.end_txn_on_partition_response.unwrap_or_default();
        Error::check(response.error, response.message.as_deref())
    }

    /// An error says nothing about the outcome. Success does not prove that every partition has committed.
    pub(crate) async fn commit(&self, txn: TxnId) -> Result<()> {
        let ended = self.end(txn, TxnAction::Commit).await;
        ended.map_err(|error| error.during(format!("cannot commit Pulsar transaction {txn}")))
    }

    /// After success the transaction is no longer open, but it may have committed.
    pub(crate) async fn abort(&self, txn: TxnId) -> Result<()> {
        match self.end(txn, TxnAction::Abort).await {
            Err(error) if error.is(ServerError::TransactionNotFound) || error.is(ServerError::InvalidTxnStatus) => {
                Ok(())
            }
            ended => ended.map_err(|error| error.during(format!("cannot abort Pulsar transaction {txn}"))),
        }
    }
}
