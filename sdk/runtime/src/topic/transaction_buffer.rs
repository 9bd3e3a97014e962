//! Runs the transaction [`Buffer`] of each lane that this process writes, in a task that executes its log commands.
//!
//! A lane is the frames of one client or named consumer.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use ratified_topic::{
    Buffer, Command, Damaged, LaneName, LaneRequest, LaneResponse, Limits, LogResponse, Position, Rejection, RequestId,
    Resume,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::log::{AppendError, Log};
use crate::{error::SinkError, span::traced};

/// What is asked of a lane is settled within this time, or it is not known what has become of it.
const SETTLED_WITHIN: Duration = Duration::from_secs(30);
/// How many may wait for the next frame, and how many for that.
const MAX_WAITING: usize = 1024;
const READ_BYTES: usize = 1024 * 1024;
/// A lane that cannot be loaded for this long has lost frames; a lagging replica or a trim passes sooner.
const MAX_STALL: Duration = Duration::from_secs(10);
const LEAST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

struct Asked {
    intent: LaneRequest,
    answer: oneshot::Sender<Result<LaneResponse, SinkError>>,
}

/// What went wrong last, for those whose patience ends.
type Trouble = Arc<Mutex<Option<String>>>;

/// Whoever has one may ask the lane; its task ends with the last one.
#[derive(Debug, Clone)]
pub(super) struct BufferHandle {
    asked: mpsc::Sender<Asked>,
    trouble: Trouble,
}

/// Something that was asked and is not settled yet. Asked also if nobody waits for it.
#[derive(Debug)]
pub(super) struct PendingResponse {
    answer: oneshot::Receiver<Result<LaneResponse, SinkError>>,
    trouble: Trouble,
}

impl BufferHandle {
    /// Starts the lane's task in the runtime that calls.
    pub(super) fn spawn(log: Arc<dyn Log>, name: LaneName) -> Self {
        let (asked, waiting) = mpsc::channel(MAX_WAITING);
        let trouble = Trouble::default();
        let limits = Limits::of_log(log.max_frame_bytes());
        let buffer = Buffer::new(Uuid::new_v4(), limits);
        let task = Task { log, name, buffer, waiting: BTreeMap::new(), tickets: 0, trouble: trouble.clone() };
        tokio::spawn(traced(task.run(waiting)));
        Self { asked, trouble }
    }

    /// Whether its task has ended: with the runtime that it was started in.
    pub(super) fn is_closed(&self) -> bool {
        self.asked.is_closed()
    }

    /// Asks; in the order of the calls.
    pub(super) async fn submit(&self, intent: LaneRequest) -> PendingResponse {
        let (answer, pending) = oneshot::channel();
        // If the task is gone the answer will say so.
        let _ = self.asked.send(Asked { intent, answer }).await;
        PendingResponse { answer: pending, trouble: self.trouble.clone() }
    }

    pub(super) async fn request(&self, intent: LaneRequest) -> Result<LaneResponse, SinkError> {
        let asked = timeout(SETTLED_WITHIN, self.submit(intent)).await;
        match asked {
            Ok(pending) => pending.wait().await,
            Err(_) => Err(unsettled(&self.trouble)),
        }
    }
}

impl PendingResponse {
    /// What has become of it. Refusals are errors.
    pub(super) async fn wait(self) -> Result<LaneResponse, SinkError> {
        match self.wait_allowing_rejection().await? {
            LaneResponse::Refused(refusal) => Err(refused(refusal)),
            settled => Ok(settled),
        }
    }

    /// What has become of it.
    pub(super) async fn wait_allowing_rejection(self) -> Result<LaneResponse, SinkError> {
        match timeout(SETTLED_WITHIN, self.answer).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(SinkError::indeterminate("the topic's Tokio runtime has shut down")),
            Err(_) => Err(unsettled(&self.trouble)),
        }
    }
}

fn refused(refusal: Rejection) -> SinkError {
    match refusal {
        Rejection::Full(_) => SinkError::determinate(refusal),
        Rejection::Unknown => SinkError::indeterminate(refusal),
        Rejection::TooManyFrames => SinkError::capacity(refusal),
        Rejection::Lost | Rejection::StagedElsewhere | Rejection::Aborted => SinkError::lost(refusal),
        _ => SinkError::unusable(refusal),
    }
}

fn unsettled(trouble: &Trouble) -> SinkError {
    let trouble = trouble.lock().unwrap_or_else(PoisonError::into_inner);
    let why = trouble.as_deref().unwrap_or("the log does not respond");
    SinkError::indeterminate(format!("the topic operation timed out after {} s: {why}", SETTLED_WITHIN.as_secs()))
}

struct Task {
    log: Arc<dyn Log>,
    name: LaneName,
    buffer: Buffer,
    waiting: BTreeMap<RequestId, oneshot::Sender<Result<LaneResponse, SinkError>>>,
    tickets: RequestId,
    trouble: Trouble,
}

impl Task {
    async fn run(mut self, mut asked: mpsc::Receiver<Asked>) {
        let mut pause = LEAST_PAUSE;
        let mut stall = None;
        loop {
            while self.buffer.waiting() < MAX_WAITING
                && let Ok(asked) = asked.try_recv()
            {
                self.take(asked);
            }
            let command = self.buffer.command();
            // What needs no command is settled by now.
            self.tell(None);
            if matches!(command, None | Some(Command::Append { .. })) {
                stall = None;
            }
            let Some(command) = command else {
                match asked.recv().await {
                    Some(asked) => self.take(asked),
                    None => return,
                }
                continue;
            };
            let mut refusal = None;
            let heard = self.carry_out(command, &mut refusal).await;
            let pace = heard.and_then(|heard| self.hear(heard, &mut stall));
            self.tell(refusal.as_ref());
            match pace {
                Ok(Resume::Now) => pause = LEAST_PAUSE,
                Ok(Resume::Later) => {
                    sleep(pause).await;
                    pause = LONGEST_PAUSE.min(pause * 2);
                }
                Err(error) => return self.refuse_all(&error, asked).await,
            }
            if asked.is_closed() && asked.is_empty() && self.waiting.values().all(oneshot::Sender::is_closed) {
                return;
            }
        }
    }

    /// `stall` is the first frame of the reads that keep running into a gap, and the time of the first such read.
    fn hear(&mut self, heard: LogResponse, stall: &mut Option<(Position, Instant)>) -> Result<Resume, SinkError> {
        let first = if let LogResponse::Read(frames) = &heard { frames.first().map(|(at, _)| *at) } else { None };
        let pace = self.buffer.handle_log_response(heard)?;
        let Some(first) = first.filter(|_| pace == Resume::Later) else { return Ok(pace) };
        let since = stall.filter(|(at, _)| *at == first).map_or_else(Instant::now, |(_, since)| since);
        *stall = Some((first, since));
        if since.elapsed() < MAX_STALL {
            return Ok(pace);
        }
        Err(SinkError::unusable(format!(
            "frames of lane {} are missing near position {first}: the log was purged without Topic::trim; restore it, or \
             write under a new client name",
            self.name
        )))
    }

    fn take(&mut self, asked: Asked) {
        self.tickets += 1;
        self.waiting.insert(self.tickets, asked.answer);
        self.buffer.submit(self.tickets, asked.intent);
    }

    /// `refusal`: what the log said if nothing was written.
    fn tell(&mut self, refusal: Option<&SinkError>) {
        for (ticket, settled) in self.buffer.take_responses() {
            let Some(answer) = self.waiting.remove(&ticket) else { continue };
            let settled = match (settled, refusal) {
                (LaneResponse::NotWritten, Some(refusal)) => Err(refusal.clone()),
                (settled, _) => Ok(settled),
            };
            // Who asked may have given up.
            let _ = answer.send(settled);
        }
    }

    /// An error: nothing more can be done with this log.
    async fn carry_out(&self, command: Command, refusal: &mut Option<SinkError>) -> Result<LogResponse, SinkError> {
        let heard = match command {
            Command::Look => self.look().await,
            Command::Read(from) => {
                let frames = self.log.read(from, Some(&self.name), READ_BYTES, Duration::ZERO).await;
                frames.map(|frames| LogResponse::Read(frames.into_iter().map(|(at, _, frame)| (at, frame)).collect()))
            }
            Command::Append { after, frame } => match self.log.append(&self.name, after, frame).await {
                Ok(at) => Ok(LogResponse::Appended(at)),
                Err(AppendError::Conflict) => Ok(LogResponse::Conflict),
                Err(AppendError::Unknown(error)) => {
                    self.note(&error);
                    Ok(LogResponse::Unknown)
                }
                Err(AppendError::Failed(error @ SinkError::Rejected(_))) => Err(error),
                Err(AppendError::Failed(error)) => {
                    self.note(&error);
                    *refusal = Some(error);
                    Ok(LogResponse::NotAppended)
                }
            },
        };
        match heard {
            Err(error @ SinkError::Retry { .. }) => {
                self.note(&error);
                Ok(LogResponse::Unread)
            }
            heard => heard,
        }
    }

    async fn look(&self) -> Result<LogResponse, SinkError> {
        let bounds = self.log.bounds().await?;
        let last = self.log.last(&self.name).await?;
        Ok(LogResponse::Looked { first: bounds.first, next: bounds.next, last })
    }

    fn note(&self, error: &SinkError) {
        tracing::warn!(lane = %self.name, %error, "topic log operation failed; retrying");
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
    }

    async fn refuse_all(self, error: &SinkError, mut asked: mpsc::Receiver<Asked>) {
        tracing::error!(lane = %self.name, %error, "topic rejects writes until it is reopened");
        for answer in self.waiting.into_values() {
            let _ = answer.send(Err(error.clone()));
        }
        while let Some(asked) = asked.recv().await {
            let _ = asked.answer.send(Err(error.clone()));
        }
    }
}

impl From<Damaged> for SinkError {
    fn from(damaged: Damaged) -> Self {
        if damaged.is_rollback() { Self::lost(damaged) } else { Self::rejected(damaged) }
    }
}
