//! Checks that the `Cutter` proxy holds or loses exactly the selected bytes, and forwards all others.

use std::{
    io::{BufRead, BufReader, ErrorKind, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::mpsc::{Receiver, channel},
    thread,
};

use ratified_servers::{
    Cutter,
    cutter::Side,
    process::{reserved_port, wait_for},
};

/// Starts a server that echoes each line with `!` appended. Returns a proxy for it, and the lines that it receives.
fn start_echo_server() -> (Cutter, Receiver<String>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let server = listener.local_addr().unwrap();
    let (sender, requests) = channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let sender = sender.clone();
            thread::spawn(move || {
                for line in BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok) {
                    let response = format!("{line}!\n");
                    let _ = sender.send(line);
                    let _ = stream.write_all(response.as_bytes());
                }
            });
        }
    });
    (Cutter::start_at(SocketAddr::from((Ipv4Addr::LOCALHOST, reserved_port())), server), requests)
}

struct Caller(BufReader<TcpStream>);

impl Caller {
    fn new(cutter: &Cutter) -> Self {
        Self(BufReader::new(TcpStream::connect(cutter.address()).unwrap()))
    }

    fn send(&mut self, line: &str) {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// Returns the next line, or an empty string if the connection was cut.
    fn receive(&mut self) -> String {
        let mut line = String::new();
        let _ = self.0.read_line(&mut line);
        line.trim_end().to_owned()
    }
}

#[test]
fn hold_affects_only_the_chosen_direction_and_connections() {
    let (cutter, requests) = start_echo_server();
    let mut held = Caller::new(&cutter);
    let mut other = Caller::new(&cutter);
    cutter.hold(&[Side::Server], "meant");
    held.send("meant");
    assert_eq!(requests.recv().unwrap(), "meant", "requests still reach the server");
    other.send("other");
    assert_eq!(other.receive(), "other!");
    wait_for("a response to be held", || (cutter.stopped() == 1).then_some(()));
    cutter.deliver();
    assert_eq!(held.receive(), "meant!");

    cutter.hold(&[Side::Caller, Side::Server], "");
    other.send("late");
    wait_for("a request to be held", || (cutter.stopped() == 2).then_some(()));
    assert_eq!(requests.try_iter().collect::<Vec<_>>(), ["other"]);
    cutter.deliver();
    assert_eq!(other.receive(), "late!");
}

#[test]
fn request_reaches_the_server_when_its_response_is_lost() {
    let (cutter, requests) = start_echo_server();
    let mut caller = Caller::new(&cutter);
    cutter.lose_responses("write");
    caller.send("read");
    assert_eq!(caller.receive(), "read!");
    caller.send("write");
    assert_eq!(caller.receive(), "");
    assert_eq!(requests.iter().take(2).collect::<Vec<_>>(), ["read", "write"]);
    cutter.deliver();
    let mut again = Caller::new(&cutter);
    again.send("write");
    assert_eq!(again.receive(), "write!");
}

#[test]
fn closed_proxy_rejects_connections_until_it_is_reopened() {
    let (cutter, _requests) = start_echo_server();
    let mut before = Caller::new(&cutter);
    before.send("a");
    assert_eq!(before.receive(), "a!");
    cutter.close();
    assert_eq!(before.receive(), "");
    assert_eq!(TcpStream::connect(cutter.address()).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    cutter.reopen();
    let mut after = Caller::new(&cutter);
    after.send("b");
    assert_eq!(after.receive(), "b!");
}
