//! Who asks any coordinator, whoever the owner is: most answers come by way of another one, unlike those to the SDK, which goes to
//! the owner.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use ratified::{ClientName, TxnId};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

/// How long one of them may take before the next one is asked.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Before the next one is asked.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(crate) struct OutcomeChecker {
    urls: Vec<String>,
    /// Whom is asked next.
    turn: Arc<AtomicUsize>,
}

impl OutcomeChecker {
    /// One who asks at these URLs, in turn.
    pub(crate) fn new(urls: Vec<String>) -> Self {
        Self { urls, turn: Arc::default() }
    }

    /// Whether a transaction is told to be committed by the first coordinator that says anything about it.
    pub(crate) async fn is_committed(&self, client: &ClientName, id: TxnId) -> bool {
        loop {
            let turn = self.turn.fetch_add(1, Ordering::Relaxed) % self.urls.len().max(1);
            let Some(address) = self.urls.get(turn).and_then(|url| url.strip_prefix("http://")) else { return false };
            let asked = http_get(address, format!("/v1/clients/{client}/txns/{id}"));
            if let Ok(Ok(answer)) = timeout(REQUEST_TIMEOUT, asked).await
                && let Some(is_committed) = parse_is_committed(&answer)
            {
                if !is_committed {
                    eprintln!("{client} was told that {id} is committed, and then by {address}: {answer}");
                }
                return is_committed;
            }
            sleep(PAUSE).await;
        }
    }
}

async fn http_get(address: &str, path: String) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let question = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(question.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Whether an answer tells of a commit; nothing if it was cut short, or only says that somebody cannot answer now.
fn parse_is_committed(answer: &str) -> Option<bool> {
    let status = answer.strip_prefix("HTTP/1.1 ").filter(|rest| rest.ends_with('}'))?.get(..3)?;
    let is_later = status.starts_with('5') || status == "429";
    (!is_later).then(|| status == "200" && answer.contains(r#""state":"COMMITTED""#))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whatever_is_told_but_the_commit_is_stale_unless_nothing_is_told() {
        let judge = |status: &str, body: &str| {
            parse_is_committed(&format!("HTTP/1.1 {status}\r\ncontent-length: 9\r\n\r\n{body}"))
        };
        assert_eq!(judge("200 OK", r#"{"id":"1","state":"COMMITTED"}"#), Some(true));
        assert_eq!(judge("200 OK", r#"{"id":"1","state":"OPEN"}"#), Some(false));
        assert_eq!(judge("404 Not Found", r#"{"code":"TXN_NOT_FOUND"}"#), Some(false));
        assert_eq!(judge("200 OK", r#"{"id":"1","st"#), None);
        assert_eq!(judge("503 Service Unavailable", r#"{"code":"COORDINATOR_LOADING"}"#), None);
        assert_eq!(judge("429 Too Many Requests", "{}"), None);
        assert_eq!(super::parse_is_committed(""), None);
    }
}
