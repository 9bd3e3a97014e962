//! Runs the tasks that append to a topic's log.
//!
//! Each lane that this process writes has a [`Buffer`], which packs requests such as writes and commits into frames.
//! Other processes may append to the same lane, so the buffer also reads it. The buffer does no I/O. One task owns it,
//! and repeats these steps:
//!
//! 1. Pass the requests that have arrived through a [`BufferHandle`] to the buffer.
//! 2. Execute the buffer's next command on the log: fetch the lane's last frame, read frames, or append a frame.
//! 3. Pass the log's response to the buffer, and send the responses of the completed requests to their callers.
//! 4. Back off if the buffer made no progress. After a permanent error, fail this and every later request.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use ratified_runtime::{SinkError, author::traced, spi::RetryDelays};
use ratified_topic_core::{
    Buffer, Command, LaneName, LaneRequest, LaneResponse, Limits, LogResponse, Position, Rejection, RequestId, Resume,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::log::{AppendError, Log};
use crate::damage::damage_error;

/// After this time a request fails with an indeterminate error, because its frame may still be appended.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The capacity of the buffer's queue, and also of the channel in front of it.
const MAX_QUEUED_REQUESTS: usize = 1024;
const READ_BYTES: usize = 1024 * 1024;
/// How long the buffer may keep finding the same frames missing from its lane, before they count as lost. A lagging
/// replica or a concurrent removal of old frames also makes frames appear missing, but only briefly.
const MAX_STALL: Duration = Duration::from_secs(10);
const BACKOFF: RetryDelays = RetryDelays { first: Duration::from_millis(5), longest: Duration::from_secs(1) };

type Responder = oneshot::Sender<Result<LaneResponse, SinkError>>;

struct Submission {
    request: LaneRequest,
    responder: Responder,
}

/// The text of the log's most recent error. A request that times out reports it as the likely cause.
type LastError = Arc<Mutex<Option<String>>>;

/// Sends requests to a lane's task. The task ends once all handles are dropped and no caller awaits a response.
#[derive(Debug, Clone)]
pub(super) struct BufferHandle {
    submissions: mpsc::Sender<Submission>,
    last_error: LastError,
}

/// The future response to a submitted request. Dropping it does not cancel the request.
#[derive(Debug)]
pub(super) struct PendingResponse {
    receiver: oneshot::Receiver<Result<LaneResponse, SinkError>>,
    last_error: LastError,
}

impl BufferHandle {
    pub(super) fn spawn(log: Arc<dyn Log>, lane: LaneName) -> Self {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let last_error = LastError::default();
        let limits = Limits::of_log(log.max_frame_bytes());
        let task = BufferTask {
            log,
            lane,
            buffer: Buffer::new(Uuid::new_v4(), limits),
            responders: BTreeMap::new(),
            last_request_id: 0,
            last_error: last_error.clone(),
        };
        tokio::spawn(traced(task.run(receiver)));
        Self { submissions: sender, last_error }
    }

    /// Returns whether the task has ended, which happens when its Tokio runtime shuts down.
    pub(super) fn is_closed(&self) -> bool {
        self.submissions.is_closed()
    }

    /// Queues a request without waiting for its response. Requests reach the buffer in the order of these calls.
    pub(super) async fn submit(&self, request: LaneRequest) -> PendingResponse {
        let (responder, receiver) = oneshot::channel();
        // If the task has ended, the responder is dropped, and waiting for the response reports that.
        let _ = self.submissions.send(Submission { request, responder }).await;
        PendingResponse { receiver, last_error: self.last_error.clone() }
    }

    pub(super) async fn request(&self, request: LaneRequest) -> Result<LaneResponse, SinkError> {
        let submitted = timeout(REQUEST_TIMEOUT, self.submit(request)).await;
        match submitted {
            Ok(pending) => pending.wait().await,
            Err(_) => Err(timeout_error(&self.last_error)),
        }
    }
}

impl PendingResponse {
    pub(super) async fn wait(self) -> Result<LaneResponse, SinkError> {
        match self.wait_allowing_rejection().await? {
            LaneResponse::Rejected(rejection) => Err(rejection_error(rejection)),
            response => Ok(response),
        }
    }

    pub(super) async fn wait_allowing_rejection(self) -> Result<LaneResponse, SinkError> {
        match timeout(REQUEST_TIMEOUT, self.receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(SinkError::indeterminate("the topic's Tokio runtime has shut down")),
            Err(_) => Err(timeout_error(&self.last_error)),
        }
    }
}

/// Converts a rejection into an error that says whether to retry. `determinate` is temporary and changed nothing, and
/// `indeterminate` is temporary but may have taken effect. The other three are permanent.
fn rejection_error(rejection: Rejection) -> SinkError {
    match rejection {
        Rejection::Full(_) => SinkError::determinate(rejection),
        Rejection::Unknown => SinkError::indeterminate(rejection),
        Rejection::TooManyFrames => SinkError::capacity(rejection),
        Rejection::Lost | Rejection::StagedElsewhere | Rejection::Aborted => SinkError::lost(rejection),
        _ => SinkError::unusable(rejection),
    }
}

fn timeout_error(last_error: &LastError) -> SinkError {
    let last_error = last_error.lock().unwrap_or_else(PoisonError::into_inner);
    let reason = last_error.as_deref().unwrap_or("the log does not respond");
    SinkError::indeterminate(format!("the topic operation timed out after {} s: {reason}", REQUEST_TIMEOUT.as_secs()))
}

/// Repeated reads of the lane that make no progress. Each frame points to the lane's previous frame. If that one is
/// missing, the buffer backs off and reads again, and gets the same frames.
#[derive(Clone, Copy)]
struct Stall {
    /// The position of the first frame that those reads return.
    first_frame: Position,
    since: Instant,
}

struct BufferTask {
    log: Arc<dyn Log>,
    lane: LaneName,
    buffer: Buffer,
    responders: BTreeMap<RequestId, Responder>,
    last_request_id: RequestId,
    last_error: LastError,
}

impl BufferTask {
    async fn run(mut self, mut submissions: mpsc::Receiver<Submission>) {
        let mut retries = 0;
        let mut stall = None;
        loop {
            while self.buffer.waiting() < MAX_QUEUED_REQUESTS
                && let Ok(submission) = submissions.try_recv()
            {
                self.enqueue(submission);
            }
            let command = self.buffer.command();
            // `command` also validates the queued requests, and completes those that need no I/O, such as a begin.
            self.send_responses(None);
            // The buffer appends or goes idle only when it has finished reading, so any stall is over.
            if matches!(command, None | Some(Command::Append { .. })) {
                stall = None;
            }
            let Some(command) = command else {
                match submissions.recv().await {
                    Some(submission) => self.enqueue(submission),
                    None => return,
                }
                continue;
            };
            let mut append_error = None;
            let response = self.execute(command, &mut append_error).await;
            let resume = response.and_then(|response| self.handle_log_response(response, &mut stall));
            self.send_responses(append_error.as_ref());
            match resume {
                Ok(Resume::Now) => retries = 0,
                Ok(Resume::Later) => {
                    sleep(BACKOFF.without_jitter(retries)).await;
                    retries += 1;
                }
                Err(error) => return self.fail_all_requests(&error, submissions).await,
            }
            // Stop once no handle is left and no caller waits. Otherwise the task would retry an unreachable log for
            // ever, after its topic was dropped.
            let is_drained = submissions.is_closed() && submissions.is_empty();
            if is_drained && self.responders.values().all(oneshot::Sender::is_closed) {
                return;
            }
        }
    }

    fn handle_log_response(&mut self, response: LogResponse, stall: &mut Option<Stall>) -> Result<Resume, SinkError> {
        let first_frame = match &response {
            LogResponse::Read(frames) => frames.first().map(|(at, _)| *at),
            _ => None,
        };
        let resume = self.buffer.handle_log_response(response).map_err(damage_error)?;
        // If a read returned frames and the buffer still backs off, a frame before them is missing. Time how long the
        // same read keeps failing in this way.
        let (Some(first_frame), Resume::Later) = (first_frame, resume) else { return Ok(resume) };
        let since = match *stall {
            Some(stall) if stall.first_frame == first_frame => stall.since,
            _ => Instant::now(),
        };
        *stall = Some(Stall { first_frame, since });
        if since.elapsed() < MAX_STALL {
            return Ok(resume);
        }
        Err(SinkError::unusable(format!(
            "frames of lane {} are missing near position {first_frame}: the log was purged without Topic::trim; \
             restore it, or write under a new client name",
            self.lane
        )))
    }

    fn enqueue(&mut self, submission: Submission) {
        self.last_request_id += 1;
        self.responders.insert(self.last_request_id, submission.responder);
        self.buffer.submit(self.last_request_id, submission.request);
    }

    fn send_responses(&mut self, append_error: Option<&SinkError>) {
        for (request_id, response) in self.buffer.take_responses() {
            let Some(responder) = self.responders.remove(&request_id) else { continue };
            let result = match (response, append_error) {
                (LaneResponse::NotWritten, Some(error)) => Err(error.clone()),
                (response, _) => Ok(response),
            };
            // The caller may have timed out or been cancelled.
            let _ = responder.send(result);
        }
    }

    /// Executes a command on the log. Only a permanent failure is an error: a temporary one becomes a response.
    ///
    /// If the log rejects a frame temporarily, for example because it is full, the reason is stored in `append_error`.
    async fn execute(&self, command: Command, append_error: &mut Option<SinkError>) -> Result<LogResponse, SinkError> {
        let result = match command {
            Command::Refresh => self.read_lane_head().await,
            Command::Read(from) => {
                let frames = self.log.read(from, Some(&self.lane), READ_BYTES, Duration::ZERO).await;
                frames.map(|frames| LogResponse::Read(frames.into_iter().map(|(at, _, frame)| (at, frame)).collect()))
            }
            Command::Append { after, frame } => match self.log.append(&self.lane, after, frame).await {
                Ok(at) => Ok(LogResponse::Appended(at)),
                Err(AppendError::Conflict) => Ok(LogResponse::Conflict),
                Err(AppendError::Unknown(error)) => {
                    self.record_error(&error);
                    Ok(LogResponse::Unknown)
                }
                Err(AppendError::Failed(error @ SinkError::Rejected(_))) => Err(error),
                Err(AppendError::Failed(error)) => {
                    self.record_error(&error);
                    *append_error = Some(error);
                    Ok(LogResponse::NotAppended)
                }
            },
        };
        match result {
            Err(error @ SinkError::Retry { .. }) => {
                self.record_error(&error);
                Ok(LogResponse::Unread)
            }
            result => result,
        }
    }

    async fn read_lane_head(&self) -> Result<LogResponse, SinkError> {
        let bounds = self.log.bounds().await?;
        let last = self.log.last(&self.lane).await?;
        Ok(LogResponse::Refreshed { first: bounds.first, next: bounds.next, last })
    }

    fn record_error(&self, error: &SinkError) {
        tracing::warn!(lane = %self.lane, %error, "topic log operation failed; retrying");
        *self.last_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
    }

    /// Fails the pending requests, and then every new one until the last handle is dropped.
    async fn fail_all_requests(self, error: &SinkError, mut submissions: mpsc::Receiver<Submission>) {
        tracing::error!(lane = %self.lane, %error, "topic rejects writes until it is reopened");
        for responder in self.responders.into_values() {
            let _ = responder.send(Err(error.clone()));
        }
        while let Some(submission) = submissions.recv().await {
            let _ = submission.responder.send(Err(error.clone()));
        }
    }
}
