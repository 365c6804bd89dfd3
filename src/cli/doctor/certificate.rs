//! The TLS certificate: whether its files can be used, and when it expires.

use crate::config::Config;
use crate::net::Certificate;

use super::Finding;

const NAME: &str = "certificate";

/// The finding; `None` if TLS is off.
pub(super) fn finding(config: &Config) -> Option<Finding> {
    let end = match Certificate::open(&config.sections.tls) {
        Ok(certificate) => certificate?.end(),
        Err(error) => {
            let remedy = "name a certificate and its key, in PEM files that this user may read";
            return Some(Finding::ok(NAME, "cannot be used", "").fail(error.to_string(), remedy));
        }
    };
    let finding = Finding::ok(NAME, end.to_string(), "for TLS on the ports for clients and operators");
    let remedy = "renew it: replace tls.cert_file and tls.key_file; the node needs no restart";
    Some(match end {
        _ if end.is_past() => finding.fail("clients refuse an expired certificate", remedy),
        _ if end.is_near() => finding.warn("after that, clients cannot connect", remedy),
        _ => finding,
    })
}
