//! Creates topics and ACLs in Kafka's protocol: a Java program of its own for each would take longer than most tests.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
};

const CREATE_ACLS: i16 = 30;
const CREATE_TOPICS: i16 = 19;
/// The oldest that Kafka 4 understands.
const VERSION: i16 = 2;
pub(super) const TIMEOUT_MS: i32 = 30_000;

/// Makes a topic, or says why not.
pub(super) fn create(
    node: SocketAddr,
    topic: &str,
    partitions: u32,
    replicas: usize,
    settings: &[(&str, &str)],
) -> Result<(), String> {
    let answer = ask(node, &request(topic, partitions, replicas, settings)).map_err(|error| error.to_string())?;
    refusal(&answer).map_or(Ok(()), Err)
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
    bytes.extend(1_i32.to_be_bytes()); // ACLs
    bytes.push(resource as u8);
    text(&mut bytes, prefix);
    bytes.push(PREFIXED);
    text(&mut bytes, &format!("User:{user}"));
    text(&mut bytes, "*"); // any host
    bytes.extend([operation as u8, ALLOW]);
    let answer = ask(node, &bytes).unwrap();
    assert_eq!(answer[12..14], [0, 0], "{}", String::from_utf8_lossy(&answer));
}

pub(super) fn header(api: i16, version: i16) -> Vec<u8> {
    let mut bytes = [api.to_be_bytes(), version.to_be_bytes()].concat();
    bytes.extend(0_i32.to_be_bytes()); // the request's number
    text(&mut bytes, "ratified-servers");
    bytes
}

fn request(topic: &str, partitions: u32, replicas: usize, settings: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = header(CREATE_TOPICS, VERSION);
    bytes.extend(1_i32.to_be_bytes()); // topics
    text(&mut bytes, topic);
    bytes.extend(partitions.to_be_bytes());
    bytes.extend(i16::try_from(replicas).unwrap().to_be_bytes());
    bytes.extend(0_i32.to_be_bytes()); // no assignment by hand
    bytes.extend(i32::try_from(settings.len()).unwrap().to_be_bytes());
    for (name, value) in settings {
        text(&mut bytes, name);
        text(&mut bytes, value);
    }
    bytes.extend(TIMEOUT_MS.to_be_bytes());
    bytes.push(0); // not only validated
    bytes
}

fn text(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend(i16::try_from(text.len()).unwrap().to_be_bytes());
    bytes.extend(text.as_bytes());
}

pub(super) fn ask(node: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(node)?;
    stream.write_all(&u32::try_from(request.len()).unwrap().to_be_bytes())?;
    stream.write_all(request)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

/// The answer is its number, a pause, and for each topic its name, an error's number and its text.
fn refusal(answer: &[u8]) -> Option<String> {
    let number = |at: usize| i16::from_be_bytes([answer[at], answer[at + 1]]);
    let error = 14 + usize::try_from(number(12)).unwrap();
    let told = String::from_utf8_lossy(answer.get(error + 4..).unwrap_or_default());
    (number(error) != 0).then(|| format!("error {}: {told}", number(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_told_and_a_success_is_none() {
        assert_eq!(refusal(b"\0\0\0\x07\0\0\0\0\0\0\0\x01\0\x04made\0\0\xff\xff"), None);
        let refused = b"\0\0\0\x07\0\0\0\0\0\0\0\x01\0\x04made\0\x24\0\x1cTopic 'made' already exists.";
        assert_eq!(refusal(refused).unwrap(), "error 36: Topic 'made' already exists.");
    }
}
