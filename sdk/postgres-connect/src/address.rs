//! The servers that a configuration names.

use tokio_postgres::{Config, config::Host};

/// The port of a host that names none.
pub const DEFAULT_PORT: u16 = 5432;

/// The hosts and the database, without credentials: `db.internal:5432/shop`.
pub fn address(config: &Config) -> String {
    let mut hosts: Vec<_> = config.get_hosts().iter().map(host_name).collect();
    if hosts.is_empty() {
        hosts.extend(config.get_hostaddrs().iter().map(ToString::to_string));
    }
    let ports = config.get_ports();
    for (host, port) in hosts.iter_mut().zip(ports.iter().cycle()) {
        *host = format!("{host}:{port}");
    }
    format!("{}/{}", hosts.join(","), config.get_dbname().or(config.get_user()).unwrap_or_default())
}

pub(crate) fn host_name(host: &Host) -> String {
    match host {
        Host::Tcp(name) => name.clone(),
        #[cfg(unix)]
        Host::Unix(directory) => directory.display().to_string(),
    }
}
