//! Section `tls`: the certificate for clients and operators.

use super::key::{Kind, section};

section! {
    /// TLS on the ports for clients and operators.
    Tls: Default = "tls";

    /// PEM file with the node's certificate, followed by its intermediate certificates. With it, the ports
    /// for HTTP, TCP and operators accept only TLS. New contents take effect within a second. Empty
    /// turns TLS off.
    cert_file: String = "", Kind::Text { empty: true };
    /// PEM file with the private key of that certificate, without a passphrase.
    key_file: String = "", Kind::Text { empty: true };
    /// Time limit for a TLS handshake. It also counts towards http.first_message_timeout_ms.
    handshake_timeout_ms: u64 = 5_000, 100..=600_000, "milliseconds";
}

impl Tls {
    /// Whether the ports for clients and operators use TLS.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.cert_file.is_empty()
    }
}
