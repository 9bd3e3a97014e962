//! Creates topics and ACLs with hand-encoded Kafka requests. Starting a Java tool would take longer than most tests.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
};

const CREATE_ACLS: i16 = 30;
const CREATE_TOPICS: i16 = 19;
/// The oldest version that Kafka 4 supports.
const CREATE_TOPICS_VERSION: i16 = 2;
pub(super) const TIMEOUT_MS: i32 = 30_000;

/// Creates a topic, or returns the broker's error.
pub(super) fn create(
    node: SocketAddr,
    topic: &str,
    partitions: u32,
    replicas: usize,
    settings: &[(&str, &str)],
) -> Result<(), String> {
    let response =
        send(node, &create_topics_request(topic, partitions, replicas, settings)).map_err(|error| error.to_string())?;
    create_topics_error(&response).map_or(Ok(()), Err)
}

/// The type of resource in an ACL, with its code in the protocol.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "Kafka's own names")]
pub enum Resource {
    Topic = 2,
    Group = 3,
    TransactionalId = 5,
}

/// The operation in an ACL, with its code in the protocol.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "Kafka's own names")]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Describe = 8,
    DescribeConfigs = 10,
}

pub(super) fn allow(node: SocketAddr, user: &str, resource: Resource, prefix: &str, operation: Operation) {
    const PREFIXED: u8 = 4;
    const ALLOW: u8 = 3;
    let mut bytes = header(CREATE_ACLS, 1);
    bytes.extend(1_i32.to_be_bytes()); // the number of ACLs
    bytes.push(resource as u8);
    put_string(&mut bytes, prefix);
    bytes.push(PREFIXED);
    put_string(&mut bytes, &format!("User:{user}"));
    put_string(&mut bytes, "*"); // any host
    bytes.extend([operation as u8, ALLOW]);
    let response = send(node, &bytes).unwrap();
    assert_eq!(response[12..14], [0, 0], "{}", String::from_utf8_lossy(&response));
}

pub(super) fn header(api: i16, version: i16) -> Vec<u8> {
    let mut bytes = [api.to_be_bytes(), version.to_be_bytes()].concat();
    bytes.extend(0_i32.to_be_bytes()); // the correlation id
    put_string(&mut bytes, "ratified-servers");
    bytes
}

fn create_topics_request(topic: &str, partitions: u32, replicas: usize, settings: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = header(CREATE_TOPICS, CREATE_TOPICS_VERSION);
    bytes.extend(1_i32.to_be_bytes()); // the number of topics
    put_string(&mut bytes, topic);
    bytes.extend(partitions.to_be_bytes());
    bytes.extend(i16::try_from(replicas).unwrap().to_be_bytes());
    bytes.extend(0_i32.to_be_bytes()); // no manual replica assignment
    bytes.extend(i32::try_from(settings.len()).unwrap().to_be_bytes());
    for (name, value) in settings {
        put_string(&mut bytes, name);
        put_string(&mut bytes, value);
    }
    bytes.extend(TIMEOUT_MS.to_be_bytes());
    bytes.push(0); // validate_only = false
    bytes
}

fn put_string(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend(i16::try_from(text.len()).unwrap().to_be_bytes());
    bytes.extend(text.as_bytes());
}

/// Sends a request on a new connection, and returns the response without its length prefix.
pub(super) fn send(node: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(node)?;
    stream.write_all(&u32::try_from(request.len()).unwrap().to_be_bytes())?;
    stream.write_all(request)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response)?;
    Ok(response)
}

/// Returns the error in a `CreateTopics` response, if any. The response has the correlation id, the throttle time, and
/// then each topic's name, error code and error message.
fn create_topics_error(response: &[u8]) -> Option<String> {
    let i16_at = |at: usize| i16::from_be_bytes([response[at], response[at + 1]]);
    let name_length = usize::try_from(i16_at(12)).unwrap();
    let code_offset = 14 + name_length;
    let code = i16_at(code_offset);
    let message = String::from_utf8_lossy(response.get(code_offset + 4..).unwrap_or_default());
    (code != 0).then(|| format!("error {code}: {message}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_topics_response_gives_its_error_or_none() {
        assert_eq!(create_topics_error(b"\0\0\0\x07\0\0\0\0\0\0\0\x01\0\x04made\0\0\xff\xff"), None);
        let rejected = b"\0\0\0\x07\0\0\0\0\0\0\0\x01\0\x04made\0\x24\0\x1cTopic 'made' already exists.";
        assert_eq!(create_topics_error(rejected).unwrap(), "error 36: Topic 'made' already exists.");
    }
}
