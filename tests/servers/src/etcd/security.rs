//! etcd as it is deployed: mutual TLS, users and expiring tokens.

use std::{fs, time::Duration};

use rcgen::KeyPair;

use super::Etcd;
use crate::Authority;

impl Etcd {
    /// The lifetime of a token of [`Etcd::start_secured`].
    pub const TOKEN_TTL: Duration = Duration::from_secs(5);

    /// Starts a cluster that requires a client certificate from `authority` and a login. It issues JWTs, which expire
    /// even while they are in use. See [`Etcd::settings`].
    ///
    /// # Panics
    /// When etcd is not installed, or does not start.
    pub fn start_secured(members: usize, authority: &Authority) -> Self {
        Self::without_members(&[]).secure(members, authority)
    }

    /// Combines [`Etcd::start_secured`] and [`Etcd::start_detached`].
    ///
    /// # Panics
    /// When etcd is not installed, or does not start.
    pub fn start_secured_detached(members: usize, arguments: &[&str]) -> Self {
        let mut etcd = Self::without_members(arguments);
        etcd.has_own_process_groups = true;
        etcd.secure(members, &Authority::new("etcd CA"))
    }

    fn secure(mut self, members: usize, authority: &Authority) -> Self {
        let dir = self.dir.path();
        authority.write(&dir.join("ca.pem"));
        authority.issue(dir, "member", &["127.0.0.1"]);
        authority.issue_without_common_name(dir, "client");
        fs::write(dir.join("jwt.key"), KeyPair::generate().unwrap().serialize_der()).unwrap();
        let paths = |pairs: [(&str, &str); 3]| pairs.map(|(name, file)| format!("{name}={}", dir.join(file).display()));
        self.ctl_arguments.extend(paths([("--cacert", "ca.pem"), ("--cert", "client.pem"), ("--key", "client.key")]));
        self.settings.extend(paths([
            ("etcd_ca_file", "ca.pem"),
            ("etcd_cert_file", "client.pem"),
            ("etcd_key_file", "client.key"),
        ]));
        self.arguments.extend(paths([
            ("--trusted-ca-file", "ca.pem"),
            ("--cert-file", "member.pem"),
            ("--key-file", "member.key"),
        ]));
        let tokens = format!("--auth-token=jwt,priv-key=jwt.key,sign-method=HS256,ttl={}s", Self::TOKEN_TTL.as_secs());
        self.arguments.extend(["--client-cert-auth".to_owned(), tokens]);
        let mut etcd = self.start_new(members);
        etcd.enable_auth();
        etcd
    }

    /// Enables authentication, with a user `ratified` that may only read and write under `ratified/`.
    ///
    /// # Panics
    /// When etcd does not respond.
    pub fn enable_auth(&mut self) {
        for command in [
            "user add root:root-password",
            "user grant-role root root",
            "user add ratified:ratified-password",
            "role add ratified",
            "role grant-permission ratified --prefix=true readwrite ratified/",
            "user grant-role ratified ratified",
        ] {
            self.administer(command);
        }
        self.ctl_arguments.push("--user=root:root-password".to_owned());
        self.administer("auth enable");
        let file = self.dir.path().join("password");
        fs::write(&file, "ratified-password\n").unwrap();
        self.settings.extend(["etcd_user=ratified".to_owned(), format!("etcd_password_file={}", file.display())]);
    }

    /// Invalidates every JWT, as any change to users or roles does.
    ///
    /// # Panics
    /// When etcd does not respond.
    pub fn revoke_tokens(&self) {
        self.administer("role grant-permission ratified --prefix=true readwrite ratified/");
    }

    /// The coordinator settings for this cluster's certificates and credentials, as `key=value`.
    pub fn settings(&self) -> &[String] {
        &self.settings
    }

    /// Retries, because a command that timed out may or may not have been applied.
    fn administer(&self, command: &str) {
        let arguments: Vec<_> = command.split(' ').collect();
        crate::process::wait_for(command, || match self.try_ctl(&arguments) {
            Err(error) if !error.contains("already exists") => super::retry_later(),
            _ => Some(()),
        });
    }
}
