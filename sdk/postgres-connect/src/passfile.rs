//! Password files in libpq's format.

use std::{fs, path::Path};

use tokio_postgres::{Config, config::Host};

use crate::address::{DEFAULT_PORT, host_name};

/// Reads the password for a connection. Blocks.
///
/// # Errors
/// The file is unreadable or has no matching line. The server may not need a password.
pub fn read_passfile(path: &Path, config: &Config) -> Result<String, String> {
    let content =
        fs::read_to_string(path).map_err(|error| format!("cannot read the password file {path:?}: {error}"))?;
    find(&content, config).ok_or_else(|| format!("no host:port:database:user:password line of {path:?} matches"))
}

/// The password of the first line that matches one of the hosts. The driver sends one password to all of them.
fn find(content: &str, config: &Config) -> Option<String> {
    let mut hosts: Vec<_> = config.get_hosts().iter().map(names_of).collect();
    if hosts.is_empty() {
        hosts.extend(config.get_hostaddrs().iter().map(|address| vec![address.to_string()]));
    }
    let ports = config.get_ports();
    let port = |index: usize| ports.get(index).or(ports.first()).unwrap_or(&DEFAULT_PORT).to_string();
    let user = config.get_user();
    let database = config.get_dbname().or(config.get_user());
    content.lines().filter(|line| !line.starts_with('#')).map(fields).find_map(|line| {
        let [for_host, for_port, for_database, for_user, password, ..] = line.as_slice() else { return None };
        let is_server = hosts.iter().enumerate().any(|(index, names)| {
            names.iter().any(|name| for_host.matches(Some(name))) && for_port.matches(Some(&port(index)))
        });
        (is_server && for_database.matches(database) && for_user.matches(user)).then(|| password.text.clone())
    })
}

fn names_of(host: &Host) -> Vec<String> {
    let is_socket = !matches!(host, Host::Tcp(_));
    [host_name(host)].into_iter().chain(is_socket.then(|| "localhost".to_owned())).collect()
}

#[derive(Default)]
struct Field {
    text: String,
    has_escape: bool,
}

impl Field {
    fn matches(&self, value: Option<&str>) -> bool {
        (self.text == "*" && !self.has_escape) || Some(self.text.as_str()) == value
    }
}

/// Splits a line at its colons. A backslash escapes the next character.
fn fields(line: &str) -> Vec<Field> {
    let mut fields = Vec::new();
    let mut field = Field::default();
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => {
                field.text.push(chars.next().unwrap_or(c));
                field.has_escape = true;
            }
            _ => field.text.push(c),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_supplies_the_password() {
        let content = "#db:5432:shop:job:comment\n\nshort:line\n\\*:*:*:*:star\ndb:5432:shop:job:exact\r\n\
             db:6432:*:job:a\\:b\\\\ \n\\:\\:1:*:*:*:six\nlocalhost:*:me:me:socket\n*:*:*:job:any:extra";
        for (parameters, expected) in [
            ("host=db dbname=shop user=job", Some("exact")),
            ("host=other,db port=1,6432 user=job", Some("a:b\\ ")),
            ("hostaddr=::1 user=me", Some("six")),
            ("host=/run/postgresql user=me", Some("socket")),
            ("host=db dbname=other user=job", Some("any")),
            ("host=db dbname=shop user=me", None),
        ] {
            assert_eq!(find(content, &parameters.parse().unwrap()).as_deref(), expected, "{parameters}");
        }
    }
}
