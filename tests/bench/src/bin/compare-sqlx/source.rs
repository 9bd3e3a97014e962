//! The kinds of input, and the writing end of each.

use std::{
    cell::{Cell, OnceCell},
    fmt,
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use ratified_servers::Kafka;
use rdkafka::{
    ClientConfig,
    error::RDKafkaErrorCode,
    producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer},
};
use tempfile::NamedTempFile;
use tokio_tungstenite::tungstenite::{self, WebSocket};

use crate::input::Input;

pub(crate) const PARTITIONS: i32 = 12;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for a producer to put the messages of one call into one request.
const BATCH_LINGER_MS: u32 = 20;

/// Starts Kafka when the first topic is needed.
#[derive(Default)]
pub(crate) struct Broker {
    kafka: OnceCell<Kafka>,
    topics: Cell<u32>,
}

impl Broker {
    pub(crate) fn kafka(&self) -> &Kafka {
        self.kafka.get_or_init(|| {
            assert!(Kafka::install(), "cannot install Kafka; it needs Java and Maven");
            // The optimising compiler of `start_for_benchmark` would compete with short runs for the cores.
            Kafka::start()
        })
    }

    fn new_topic(&self, linger_ms: u32) -> Result<Topic> {
        let name = format!("payments-{}", self.topics.replace(self.topics.get() + 1));
        self.kafka().create_topic(&name, PARTITIONS.try_into()?, &[]);
        let brokers = self.kafka().brokers();
        let producer = ClientConfig::new()
            .set("bootstrap.servers", &brokers)
            .set("linger.ms", linger_ms.to_string())
            // Messages of a new topic may be sent again.
            .set("enable.idempotence", "true")
            .create()?;
        Ok(Topic { url: format!("kafka://{brokers}/{name}"), name, producer, partition: 0 })
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    File,
    Kafka(&'a Broker),
    WebSocket,
}

impl<'a> Source<'a> {
    pub(crate) const NAMES: [&'static str; 3] = ["file", "kafka", "websocket"];

    pub(crate) fn named(name: &str, broker: &'a Broker) -> Self {
        match name {
            "kafka" => Self::Kafka(broker),
            "websocket" => Self::WebSocket,
            _ => Self::File,
        }
    }

    /// Copies the input to a topic if this is Kafka.
    pub(crate) fn publish(self, mut input: Input) -> Result<Input> {
        let Self::Kafka(broker) = self else { return Ok(input) };
        let mut topic = broker.new_topic(BATCH_LINGER_MS)?;
        for line in BufReader::new(input.file.reopen()?).lines() {
            topic.send(&line?)?;
        }
        topic.producer.flush(TIMEOUT)?;
        input.location = topic.url;
        Ok(input)
    }

    /// An empty input, whose reader gets each line as soon as possible.
    pub(crate) fn pipe(self) -> Result<Pipe> {
        self.pipe_with(0)
    }

    /// An empty input, whose reader gets the lines of each `append` together.
    pub(crate) fn batching_pipe(self) -> Result<Pipe> {
        self.pipe_with(BATCH_LINGER_MS)
    }

    fn pipe_with(self, linger_ms: u32) -> Result<Pipe> {
        Ok(match self {
            Self::File => Pipe::File(NamedTempFile::with_suffix(".jsonl")?),
            Self::Kafka(broker) => Pipe::Topic(broker.new_topic(linger_ms)?),
            Self::WebSocket => Pipe::WebSocket(TcpListener::bind("127.0.0.1:0")?, None),
        })
    }
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::File => "from a file",
            Self::Kafka(_) => "from Kafka",
            Self::WebSocket => "from a WebSocket",
        })
    }
}

pub(crate) struct Topic {
    name: String,
    url: String,
    producer: ThreadedProducer<DefaultProducerContext>,
    partition: i32,
}

impl Topic {
    /// Makes the reader connect to a proxy.
    pub(crate) fn read_through(&mut self, proxy: SocketAddr) {
        self.url = format!("kafka://{proxy}/{}", self.name);
    }

    /// Sends each line as a message. The partitions take turns with each call.
    fn send(&mut self, lines: &str) -> Result<()> {
        self.partition = (self.partition + 1) % PARTITIONS;
        for line in lines.lines() {
            let record = || BaseRecord::<(), _>::to(&self.name).partition(self.partition).payload(line);
            while let Err((error, _)) = self.producer.send(record()) {
                ensure!(error.rdkafka_error_code() == Some(RDKafkaErrorCode::QueueFull), error);
                thread::sleep(Duration::from_millis(10));
            }
        }
        Ok(())
    }
}

/// An input that grows.
pub(crate) enum Pipe {
    File(NamedTempFile),
    Topic(Topic),
    /// The first `append` accepts the reader's connection.
    WebSocket(TcpListener, Option<Box<WebSocket<TcpStream>>>),
}

impl Pipe {
    /// The argument for `sqlx_load`.
    pub(crate) fn location(&self) -> Result<String> {
        Ok(match self {
            Self::File(file) => file.path().display().to_string(),
            Self::Topic(topic) => topic.url.clone(),
            Self::WebSocket(listener, _) => format!("ws://{}", listener.local_addr()?),
        })
    }

    pub(crate) fn append(&mut self, lines: &str) -> Result<()> {
        match self {
            Self::File(file) => Ok(file.write_all(lines.as_bytes())?),
            Self::Topic(topic) => topic.send(lines),
            Self::WebSocket(listener, socket) => {
                let socket = match socket {
                    Some(socket) => socket,
                    None => socket.insert(Box::new(accept(listener)?)),
                };
                for line in lines.lines() {
                    socket.send(line.into())?;
                }
                Ok(())
            }
        }
    }
}

/// Fails if no program connects.
pub(crate) fn accept(listener: &TcpListener) -> Result<WebSocket<TcpStream>> {
    listener.set_nonblocking(true)?;
    let deadline = Instant::now() + TIMEOUT;
    let stream = loop {
        match listener.accept() {
            Ok((stream, _)) => break stream,
            Err(error) => ensure!(Instant::now() < deadline, "no program has connected to the WebSocket: {error}"),
        }
        thread::sleep(Duration::from_millis(1));
    };
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    Ok(tungstenite::accept(stream)?)
}
