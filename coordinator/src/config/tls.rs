//! The values of the keys `tls_client_auth` and `tls_min_version`.

/// Whether clients present certificates: `tls_client_auth`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate is requested.
    #[default]
    Off,
    /// A certificate is verified if presented.
    Optional,
    /// Connections without a valid certificate are rejected.
    Required,
}

impl ClientAuth {
    pub(super) const NAMES: [&str; 3] = ["off", "optional", "required"];

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }

    /// Returns the value with this name, which must be one of [`Self::NAMES`].
    pub(super) fn from_name(name: &str) -> Self {
        match name {
            "off" => Self::Off,
            "optional" => Self::Optional,
            _ => Self::Required,
        }
    }
}

/// A version of TLS: `tls_min_version`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2, for older clients.
    V1_2,
    /// TLS 1.3.
    #[default]
    V1_3,
}

impl TlsVersion {
    pub(super) const NAMES: [&str; 2] = ["1.2", "1.3"];

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::V1_2 => "1.2",
            Self::V1_3 => "1.3",
        }
    }

    /// Returns the value with this name, which must be one of [`Self::NAMES`].
    pub(super) fn from_name(name: &str) -> Self {
        if name == "1.2" { Self::V1_2 } else { Self::V1_3 }
    }
}
