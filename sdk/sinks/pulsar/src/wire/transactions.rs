//! Requests to Pulsar's transaction coordinators, each on the broker that owns it.

use std::{
    collections::HashMap,
    fmt,
    str::FromStr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use magnetar_proto::pb::{self, BaseCommand, ServerError, TxnAction};
use tokio::sync::OnceCell;

use super::{Client, command, connection::Connection};
use crate::{
    error::{Error, Result},
    topic::Topic,
};

/// A Pulsar transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TxnId {
    pub(super) coordinator: u64,
    pub(super) number: u64,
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
    /// Chooses `own`. All writers of a topic use the same coordinator, so that each can sweep for the others.
    choice: u32,
    /// The one that begins this process's transactions.
    own: OnceCell<u64>,
    connections: Mutex<HashMap<u64, Arc<Connection>>>,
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
        Self { client, choice, own: OnceCell::new(), connections: Mutex::default() }
    }

    fn connections(&self) -> MutexGuard<'_, HashMap<u64, Arc<Connection>>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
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
        if let Some(connection) = self.connections().get(&tc_id).filter(|connection| connection.is_open()) {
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
        self.connections().insert(tc_id, connection.clone());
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
                self.connections().remove(&tc_id);
                attempt().await
            }
            result => result,
        }
    }

    pub(crate) async fn begin(&self, timeout: Duration) -> Result<TxnId> {
        let (tc_id, txn_ttl_millis) = (self.own().await?, Some(timeout.as_millis() as u64));
        let request = |request_id| command!(NewTxn, new_txn: pb::CommandNewTxn { request_id, txn_ttl_millis, tc_id: Some(tc_id), scalable: None });
        let read = |response: BaseCommand| {
            let response = response.new_txn_response.unwrap_or_default();
            Error::check(response.error, response.message.as_deref())?;
            Ok(TxnId { coordinator: response.txnid_most_bits(), number: response.txnid_least_bits() })
        };
        self.call(tc_id, request, read).await.map_err(|error| error.during("cannot begin a Pulsar transaction"))
    }

    /// Must precede the transaction's first message to each partition.
    pub(crate) async fn add_partitions(&self, txn: TxnId, partitions: Vec<String>) -> Result<()> {
        let (txnid_most_bits, txnid_least_bits) = (Some(txn.coordinator), Some(txn.number));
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
        self.call(txn.coordinator, request, read)
            .await
            .map_err(|error| error.during(format!("cannot write in Pulsar transaction {txn}")))
    }

    async fn end(&self, txn: TxnId, action: TxnAction) -> Result<()> {
        let (txnid_most_bits, txnid_least_bits, txn_action) =
            (Some(txn.coordinator), Some(txn.number), Some(action.into()));
        let request = |request_id| command!(EndTxn, end_txn: pb::CommandEndTxn { request_id, txnid_most_bits, txnid_least_bits, txn_action, scalable: None });
        let read = |response: BaseCommand| {
            let response = response.end_txn_response.unwrap_or_default();
            Error::check(response.error, response.message.as_deref())
        };
        self.call(txn.coordinator, request, read).await
    }

    /// An error says nothing about the outcome.
    pub(crate) async fn commit(&self, txn: TxnId) -> Result<()> {
        self.end(txn, TxnAction::Commit)
            .await
            .map_err(|error| error.during(format!("cannot commit Pulsar transaction {txn}")))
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
