//! A proxy in front of one broker that lets a test change or lose frames.

use std::{
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use magnetar_proto::pb::BaseCommand;
use prost::Message as _;
use ratified::prelude::Pulsar;
use ratified_servers::proxy::Relay;

use crate::Broker;

/// `rule` sees each command in both directions, and may block. `false` drops the command and closes the connection.
pub(crate) fn proxied(broker: &Broker, rule: impl Fn(&mut BaseCommand) -> bool + Send + Sync + 'static) -> Pulsar {
    Pulsar::new(&format!("pulsar://{}", relay(broker, rule)), &broker.admin_url()).unwrap()
}

/// The address of such a proxy.
pub(crate) fn relay(broker: &Broker, rule: impl Fn(&mut BaseCommand) -> bool + Send + Sync + 'static) -> SocketAddr {
    let server = broker.url().replace("pulsar://", "").parse().unwrap();
    Relay::start(server, move |from, to| drop(forward(from, to, &rule))).address()
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, rule: &impl Fn(&mut BaseCommand) -> bool) -> io::Result<()> {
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
