//! What the responses of PostgreSQL and its providers mean, for any driver. No I/O.

const CREDENTIALS: &str = "check the user and the password in the URL, in PGPASSWORD or in the password file";
const USE_TLS: &str = "set sslmode=verify-full";
const HOST: &str = "check the host name in the URL";
const ALLOW_LIST: &str = "add this host's address to the provider's allow list";

/// Permanent connection errors and their remedies. They are matched by text because the driver hides its error kinds,
/// and poolers report a failed login with the SQLSTATE of a temporary error.
const SETUP_ERRORS: &[(&str, &str)] = &[
    ("password missing", CREDENTIALS),
    ("authentication failed", CREDENTIALS),
    ("no such user", CREDENTIALS),
    ("user not found", CREDENTIALS),
    ("no such database", "check the database name in the URL"),
    ("unsupported startup parameter", "remove it from the URL and PGOPTIONS, and use ALTER ROLE ... SET"),
    ("SSL required", USE_TLS),
    ("server does not support TLS", "enable TLS on the server, or set sslmode=disable on a trusted network"),
    ("not valid for name", "connect by a name in the certificate, or use sslmode=verify-ca with sslrootcert"),
    (
        "invalid peer certificate",
        "set sslrootcert to the PEM file of the authority that signed the server's certificate",
    ),
    ("no hostname provided", "set host in the URL"),
    ("authentication error", "check channel_binding; supported methods are SCRAM, MD5, password and certificate"),
    ("invalid configuration", "correct the database URL"),
    // Supavisor finds the project by the user name.
    ("Wrong password", CREDENTIALS),
    ("tenant/user", CREDENTIALS),
    ("no tenant identifier", CREDENTIALS),
    ("Invalid format for user", CREDENTIALS),
    ("SSL connection is required", USE_TLS),
    ("in tenant allow_list", ALLOW_LIST),
    // Neon finds it by the host name.
    ("Endpoint ID is not specified", HOST),
    ("endpoint could not be found", HOST),
    ("Inconsistent project name", HOST),
    ("endpoint has been disabled", "enable the endpoint"),
    ("connection is insecure", USE_TLS),
    ("is not allowed to connect", ALLOW_LIST),
];

/// The error for a server that speaks PostgreSQL's protocol, but lacks its locks, catalogs and prepared transactions.
pub const COCKROACH_DB: &str = "the server is CockroachDB, which lacks the locks and catalogs that fence an earlier \
    writer; use PostgreSQL";

/// A connection error that recurs until the settings or the server's configuration change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetupError {
    remedy: &'static str,
}

impl SetupError {
    /// The server has rejected the user or the password.
    pub const CREDENTIALS: Self = Self { remedy: CREDENTIALS };

    /// Recognizes one in the text of an error.
    pub fn find(text: &str) -> Option<Self> {
        SETUP_ERRORS.iter().find(|(symptom, _)| text.contains(symptom)).map(|(_, remedy)| Self { remedy })
    }

    /// What the user must change.
    pub fn remedy(self) -> &'static str {
        self.remedy
    }

    /// Whether the server rejected the user or the password.
    pub fn is_of_credentials(self) -> bool {
        self == Self::CREDENTIALS
    }
}

/// Whether an error is from a gateway such as Neon's or Supavisor, which give nearly all errors the code of an internal
/// one. PostgreSQL itself always names the routine.
pub fn is_gateway_error(sqlstate: &str, routine: Option<&str>) -> bool {
    sqlstate == "XX000" && routine.is_none()
}
