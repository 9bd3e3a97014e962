//! Checks that no coordinator of a cluster contradicts a successful commit. After each commit, the test reads the
//! transaction's state back, and it must be COMMITTED.
//!
//! The coordinators divide their clients into *partitions*, and each partition has one coordinator as its owner. The
//! SDK would send the read straight to that owner. This check uses plain HTTP instead and takes the coordinators in
//! turn, so that it also covers requests that one coordinator forwards to another.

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

/// How long to wait for one coordinator before trying the next.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before trying the next coordinator.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Reads the state of transactions from all coordinators, round-robin.
#[derive(Clone)]
pub(crate) struct OutcomeChecker {
    urls: Vec<String>,
    /// Counts the checks of all clones, and so selects the coordinator that a check asks first.
    checks: Arc<AtomicUsize>,
}

impl OutcomeChecker {
    pub(crate) fn new(urls: Vec<String>) -> Self {
        Self { urls, checks: Arc::default() }
    }

    /// Returns whether the transaction is committed, according to the first coordinator that gives a definite response.
    /// Retries until one does.
    pub(crate) async fn is_committed(&self, client: &ClientName, id: TxnId) -> bool {
        // Retries keep their own position. With the shared counter, other callers could advance it by whole rounds
        // between two attempts, and this check would ask the same paused coordinator forever.
        let mut index = self.checks.fetch_add(1, Ordering::Relaxed);
        loop {
            index = (index + 1) % self.urls.len().max(1);
            // Without a usable URL nothing can be checked, so report a failure.
            let Some(address) = self.urls.get(index).and_then(|url| url.strip_prefix("http://")) else { return false };
            let request = http_get(address, format!("/v1/clients/{client}/txns/{id}"));
            if let Ok(Ok(response)) = timeout(REQUEST_TIMEOUT, request).await
                && let Some(is_committed) = parse_is_committed(&response)
            {
                if !is_committed {
                    eprintln!("{client} was told that {id} is committed, and then by {address}: {response}");
                }
                return is_committed;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Sends one request on a new connection, and returns the raw response with its headers.
async fn http_get(address: &str, path: String) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Returns whether a raw HTTP response reports a committed transaction. `None` means that the request must be retried:
/// the response is truncated, or is a temporary error.
fn parse_is_committed(response: &str) -> Option<bool> {
    // Every body is a JSON object, so a complete response ends with a brace.
    if !response.ends_with('}') {
        return None;
    }
    let status = response.strip_prefix("HTTP/1.1 ")?.get(..3)?;
    let is_temporary = status.starts_with('5') || status == "429";
    if is_temporary {
        return None;
    }
    Some(status == "200" && response.contains(r#""state":"COMMITTED""#))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn respond(listener: &TcpListener, response: &str) {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.unwrap();
    }

    #[tokio::test]
    async fn a_retry_asks_the_next_coordinator_whatever_other_callers_do() {
        let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let broken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = |listener: &TcpListener| format!("http://{}", listener.local_addr().unwrap());
        let checker = OutcomeChecker::new(vec![url(&healthy), url(&broken)]);
        let coordinators = async {
            let (first_attempt, _) = broken.accept().await.unwrap();
            // Another caller starts a check before this attempt fails.
            checker.checks.fetch_add(1, Ordering::Relaxed);
            drop(first_attempt);
            tokio::select! {
                () = respond(&healthy, "HTTP/1.1 200 OK\r\n\r\n{\"state\":\"COMMITTED\"}") => {}
                () = respond(&broken, "HTTP/1.1 404 Not Found\r\n\r\n{}") => {}
            }
        };
        let client = "caller".parse().unwrap();
        let id = TxnId::try_from(uuid::Uuid::now_v7()).unwrap();
        let (is_committed, ()) = tokio::join!(checker.is_committed(&client, id), coordinators);
        assert!(is_committed, "the retry went to the same coordinator");
    }

    #[test]
    fn any_definite_response_other_than_committed_is_a_contradiction() {
        let parse = |status: &str, body: &str| {
            parse_is_committed(&format!("HTTP/1.1 {status}\r\ncontent-length: 9\r\n\r\n{body}"))
        };
        assert_eq!(parse("200 OK", r#"{"id":"1","state":"COMMITTED"}"#), Some(true));
        // The commit has succeeded, so an open or unknown transaction means that it was lost.
        assert_eq!(parse("200 OK", r#"{"id":"1","state":"OPEN"}"#), Some(false));
        assert_eq!(parse("404 Not Found", r#"{"code":"TXN_NOT_FOUND"}"#), Some(false));
        // A truncated response, a temporary error and an empty response prove nothing, and are retried.
        assert_eq!(parse("200 OK", r#"{"id":"1","st"#), None);
        assert_eq!(parse("503 Service Unavailable", r#"{"code":"COORDINATOR_LOADING"}"#), None);
        assert_eq!(parse("429 Too Many Requests", "{}"), None);
        assert_eq!(super::parse_is_committed(""), None);
    }
}
