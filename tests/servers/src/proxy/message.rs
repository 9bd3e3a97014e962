//! Whole HTTP/1.1 messages. Bodies are buffered, so a response that never ends cannot pass.

use std::{
    collections::BTreeMap,
    io::{self, BufRead, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

/// Header values by lowercase name. Repeated headers are joined with commas.
pub type Headers = BTreeMap<String, String>;

/// An HTTP request.
#[derive(Debug, Clone)]
pub struct Request {
    /// For example `GET`.
    pub method: String,
    /// The path, with the query.
    pub path: String,
    /// Sending replaces `host` and `content-length`.
    pub headers: Headers,
    /// The body, without chunk framing.
    pub body: Vec<u8>,
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// Sending replaces `content-length`, unless the response has no body by definition.
    pub headers: Headers,
    /// The body, without chunk framing.
    pub body: Vec<u8>,
}

impl Request {
    /// A request without headers.
    pub fn new(method: &str, path: &str, body: impl Into<Vec<u8>>) -> Self {
        Self { method: method.to_owned(), path: path.to_owned(), headers: Headers::new(), body: body.into() }
    }

    /// Sends the request on a new connection, and waits for the response.
    pub fn send(&self, server: SocketAddr) -> io::Result<Response> {
        self.send_on(&TcpStream::connect(server)?)
    }

    /// Sends the request on this connection, and waits for the response.
    pub fn send_on(&self, mut server: &TcpStream) -> io::Result<Response> {
        let mut headers = self.headers.clone();
        headers.insert("host".to_owned(), server.peer_addr()?.to_string());
        if !self.body.is_empty() || headers.contains_key("content-length") {
            headers.insert("content-length".to_owned(), self.body.len().to_string());
        }
        server.set_nodelay(true)?;
        server.write_all(&encode(&format!("{} {} HTTP/1.1", self.method, self.path), &headers, &self.body))?;
        Response::read(&mut BufReader::new(server), self)
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(super) fn read(from: &mut impl BufRead) -> io::Result<Self> {
        let (line, mut headers) = read_head(from)?;
        let [method, path, _version] = line.split(' ').collect::<Vec<_>>()[..] else { return Err(malformed(&line)) };
        let body = read_framed_body(from, &mut headers)?.unwrap_or_default();
        Ok(Self { headers, ..Self::new(method, path, body) })
    }
}

impl Response {
    /// A response with one header.
    pub fn new(status: u16, content_type: &str, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: [("content-type".to_owned(), content_type.to_owned())].into(), body: body.into() }
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The bytes to send in response to `request`.
    pub(super) fn encode(&self, request: &Request) -> Vec<u8> {
        let line = format!("HTTP/1.1 {} Proxied", self.status);
        if !has_body(request, self.status) {
            return encode(&line, &self.headers, &[]);
        }
        let mut headers = self.headers.clone();
        headers.insert("content-length".to_owned(), self.body.len().to_string());
        encode(&line, &headers, &self.body)
    }

    fn read(from: &mut impl BufRead, request: &Request) -> io::Result<Self> {
        let (line, mut headers) = read_head(from)?;
        let status = line.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(|| malformed(&line))?;
        // The server's connection is not the caller's.
        headers.remove("connection");
        let mut body = Vec::new();
        if has_body(request, status) {
            match read_framed_body(from, &mut headers)? {
                Some(framed) => body = framed,
                None => drop(from.read_to_end(&mut body)?),
            }
        }
        Ok(Self { status, headers, body })
    }
}

fn has_body(request: &Request, status: u16) -> bool {
    request.method != "HEAD" && !matches!(status, 204 | 304)
}

fn encode(line: &str, headers: &Headers, body: &[u8]) -> Vec<u8> {
    let mut head = format!("{line}\r\n");
    head.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    [head.as_bytes(), b"\r\n", body].concat()
}

fn read_head(from: &mut impl BufRead) -> io::Result<(String, Headers)> {
    Ok((read_line(from)?, read_headers(from)?))
}

fn read_headers(from: &mut impl BufRead) -> io::Result<Headers> {
    let mut headers = Headers::new();
    loop {
        let line = read_line(from)?;
        if line.is_empty() {
            return Ok(headers);
        }
        let (name, value) = line.split_once(':').ok_or_else(|| malformed(&line))?;
        let value = value.trim();
        let entry = headers.entry(name.to_ascii_lowercase());
        entry.and_modify(|known| *known = format!("{known}, {value}")).or_insert_with(|| value.to_owned());
    }
}

/// `None` if the message has neither chunks nor a length.
fn read_framed_body(from: &mut impl BufRead, headers: &mut Headers) -> io::Result<Option<Vec<u8>>> {
    if headers.remove("transfer-encoding").is_some() {
        return read_chunks(from).map(Some);
    }
    let Some(length) = headers.get("content-length") else { return Ok(None) };
    read_bytes(from, length.parse().map_err(|_| malformed(length))?).map(Some)
}

fn read_chunks(from: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line = read_line(from)?;
        let length = u64::from_str_radix(&line, 16).map_err(|_| malformed(&line))?;
        if length == 0 {
            // Discards the trailers.
            return read_headers(from).map(|_| body);
        }
        body.extend(read_bytes(from, length)?);
        read_line(from)?;
    }
}

fn read_bytes(from: &mut impl BufRead, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = from.take(length).read_to_end(&mut bytes)?;
    if read as u64 == length { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn read_line(from: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    from.read_line(&mut line)?;
    Ok(line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?.to_owned())
}

fn malformed(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed HTTP: {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(method: &str, wire: &str) -> io::Result<String> {
        Response::read(&mut wire.as_bytes(), &Request::new(method, "/", "")).map(|response| response.text())
    }

    #[test]
    fn a_body_ends_according_to_its_framing() {
        let chunked = "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\nA\r\n0123456789\r\n0\r\nTrailer: 1\r\n\r\nnext";
        for (method, status, rest, body) in [
            ("GET", 200, "Content-Length: 2\r\n\r\nabnext", "ab"),
            ("GET", 200, chunked, "ab0123456789"),
            ("GET", 200, "\r\nuntil the end", "until the end"),
            ("HEAD", 200, "Content-Length: 2\r\n\r\nnext", ""),
            ("GET", 204, "\r\nnext", ""),
        ] {
            assert_eq!(read(method, &format!("HTTP/1.1 {status} OK\r\n{rest}")).unwrap(), body);
        }
    }

    #[test]
    fn a_truncated_response_is_an_error() {
        for rest in ["Content-Le", "Content-Length: 3\r\n\r\nab", "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n"] {
            let error = read("GET", &format!("HTTP/1.1 200 OK\r\n{rest}")).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{rest}");
        }
    }
}
