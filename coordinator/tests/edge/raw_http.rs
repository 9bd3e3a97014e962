//! HTTP over a plain TCP stream, for requests that a client library would correct or not send at all.

use std::net::SocketAddr;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Connects, sends `text`, and returns the open connection.
pub(crate) async fn connect_and_send(address: SocketAddr, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

/// Reads until the server closes or resets the connection.
pub(crate) async fn read_until_close(stream: &mut TcpStream) -> String {
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8(response).unwrap()
}

/// Sends `text` on a new connection, and returns everything received until it closes.
pub(crate) async fn send_raw(address: SocketAddr, text: &str) -> String {
    read_until_close(&mut connect_and_send(address, text).await).await
}

/// Sends one request and reads one complete response, leaving the connection open.
pub(crate) async fn round_trip(stream: &mut TcpStream, text: &str) -> String {
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    loop {
        assert_ne!(
            stream.read_buf(&mut response).await.unwrap(),
            0,
            "the connection closed before the response was complete"
        );
        let received = String::from_utf8_lossy(&response);
        let Some((head, body)) = received.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        if body.len() >= length.parse().unwrap() {
            return received.into_owned();
        }
    }
}

/// Returns the status and the error code of a raw response. A missing part is an empty string.
pub(crate) fn status_and_code(response: &str) -> (&str, &str) {
    let status = response.get(9..12).unwrap_or_default();
    let code = response.split("\"code\":\"").nth(1).and_then(|tail| tail.split('"').next()).unwrap_or_default();
    (status, code)
}
