//! A proxy in front of one broker that lets a test change or lose frames.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use magnetar_proto::pb::BaseCommand;
use prost::Message as _;
use ratified::prelude::Pulsar;

use crate::Broker;

/// Sees each command in both directions, and may block. `false` drops it and closes the connection.
type Rule = Arc<dyn Fn(&mut BaseCommand) -> bool + Send + Sync>;

pub(crate) fn proxied(broker: &Broker, rule: impl Fn(&mut BaseCommand) -> bool + Send + Sync + 'static) -> Pulsar {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").unwrap(), broker.url().replace("pulsar://", ""));
    let (url, rule): (_, Rule) = (format!("pulsar://{}", listener.local_addr().unwrap()), Arc::new(rule));
    thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let server = TcpStream::connect(&target).unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let (from, to, rule) = (from.try_clone().unwrap(), to.try_clone().unwrap(), rule.clone());
                thread::spawn(move || {
                    let _ = forward(&from, &to, &rule);
                    [from, to].map(|stream| stream.shutdown(Shutdown::Both).is_ok())
                });
            }
        }
    });
    Pulsar::new(&url, &broker.admin_url()).unwrap()
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, rule: &Rule) -> io::Result<()> {
    to.set_nodelay(true)?;
    loop {
        let mut sizes = [[0; 4]; 2];
        from.read_exact(sizes.as_flattened_mut())?;
        let [total, command] = sizes.map(|size| u32::from_be_bytes(size) as usize);
        let mut frame = vec![0; total - 4];
        from.read_exact(&mut frame)?;
        let (mut command, payload) = (BaseCommand::decode(&frame[..command])?, &frame[command..]);
        command.lookup_topic_response.iter_mut().for_each(|response| response.proxy_through_service_url = Some(true));
        if !rule(&mut command) {
            return Ok(());
        }
        let command = command.encode_to_vec();
        let sizes = [4 + command.len() + payload.len(), command.len()].map(|size| (size as u32).to_be_bytes());
        to.write_all(&[sizes.as_flattened(), &command, payload].concat())?;
    }
}
