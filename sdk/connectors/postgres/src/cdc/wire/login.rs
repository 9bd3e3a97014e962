//! Startup and authentication of a replication connection. The constants are the protocol's authentication codes.

use bytes::{Buf as _, Bytes};
use postgres_protocol::{
    authentication::{
        md5_hash,
        sasl::{self, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256},
    },
    message::{backend, frontend},
};
use ratified_runtime::Cause;
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use tokio_postgres::{Config, config::ChannelBinding};
use x509_cert::{Certificate, der::Decode as _};

use super::{Connection, malformed};
use crate::cdc::APPLICATION_NAME;

const OK: u32 = 0;
const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;

impl Connection {
    pub(super) async fn log_in(
        &mut self,
        config: &Config,
        user: &str,
        certificate: Option<&[u8]>,
    ) -> Result<(), Cause> {
        let parameters = [
            ("user", user),
            ("database", config.get_dbname().unwrap_or(user)),
            ("replication", "database"),
            ("client_encoding", "UTF8"),
            ("application_name", APPLICATION_NAME),
        ];
        let parameters = parameters.into_iter().chain(config.get_options().map(|options| ("options", options)));
        self.send(|out| frontend::startup_message(parameters, out)).await?;

        let (method, data) = self.challenge().await?;
        let binding = certificate.filter(|_| config.get_channel_binding() != ChannelBinding::Disable).and_then(digest);
        let is_offered =
            method == SASL && data.split(|byte| *byte == 0).any(|name| name == SCRAM_SHA_256_PLUS.as_bytes());
        let (mechanism, binding) = match binding {
            Some(hash) if is_offered => (SCRAM_SHA_256_PLUS, sasl::ChannelBinding::tls_server_end_point(hash)),
            _ if config.get_channel_binding() == ChannelBinding::Require => {
                return Err(Cause::new("channel_binding=require needs TLS and SCRAM for replication connections too"));
            }
            Some(_) => (SCRAM_SHA_256, sasl::ChannelBinding::unrequested()),
            None => (SCRAM_SHA_256, sasl::ChannelBinding::unsupported()),
        };
        let password = config.get_password().unwrap_or_default();
        match method {
            OK => {}
            CLEARTEXT => self.send(|out| frontend::password_message(password, out)).await?,
            MD5 => {
                let hash = md5_hash(user.as_bytes(), password, data.as_ref().try_into().map_err(malformed)?);
                self.send(|out| frontend::password_message(hash.as_bytes(), out)).await?;
            }
            SASL => self.scram(mechanism, ScramSha256::new(password, binding)).await?,
            _ => return Err(Cause::new("unsupported authentication method; use SCRAM, MD5, password or certificate")),
        }
        self.rows().await.map(drop)
    }

    async fn scram(&mut self, mechanism: &str, mut scram: ScramSha256) -> Result<(), Cause> {
        self.send(|out| frontend::sasl_initial_response(mechanism, scram.message(), out)).await?;
        scram.update(&self.challenge().await?.1).map_err(malformed)?;
        self.send(|out| frontend::sasl_response(scram.message(), out)).await?;
        scram.finish(&self.challenge().await?.1).map_err(malformed)
    }

    async fn challenge(&mut self) -> Result<(u32, Bytes), Cause> {
        match self.receive().await? {
            (backend::AUTHENTICATION_TAG, mut body) => Ok((body.try_get_u32().map_err(malformed)?, body)),
            (tag, _) => Err(malformed(format!("tag {tag} during authentication"))),
        }
    }
}

/// The `tls-server-end-point` hash of a certificate, which follows the hash of its RSA or ECDSA signature.
fn digest(certificate: &[u8]) -> Option<Vec<u8>> {
    match Certificate::from_der(certificate).ok()?.signature_algorithm.oid.to_string().as_str() {
        "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" => {
            Some(Sha256::digest(certificate).to_vec())
        }
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Some(Sha384::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Some(Sha512::digest(certificate).to_vec()),
        _ => None,
    }
}
