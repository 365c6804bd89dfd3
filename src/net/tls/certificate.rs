//! The node's certificate and its key, which follow their files while the node runs.
//!
//! The contents of the files are compared, not their times, so every way to replace them works. Files that
//! cannot be used never replace the certificate. No error shows a part of a file.

use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{InconsistentKeys, ServerConfig};
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;

use crate::api::CertificateEnd;
use crate::config::Tls;
use crate::telemetry::metrics::{Metric, Registry};
use crate::util::clock;

/// Interval at which the files are read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks after which unusable files are logged. Before that, the second file may still be on its way.
const CHECKS_BEFORE_LOG: u32 = 4;
/// Bytes that are read of each file. A chain has a few thousand.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: cannot use {file}: {cause}")]
pub struct CertificateError {
    key: &'static str,
    file: String,
    cause: String,
}

/// The certificate that new connections get.
pub struct Certificate {
    tls: Tls,
    current: Mutex<Loaded>,
}

/// Contents of both files.
#[derive(Clone, PartialEq, Eq)]
struct Files {
    chain: Vec<u8>,
    key: Vec<u8>,
}

/// Files that were checked.
struct Loaded {
    files: Files,
    server: Arc<ServerConfig>,
    ends_unix_ms: u64,
}

impl Certificate {
    /// Reads the files of `tls`; `None` if TLS is off. An expired certificate is accepted, because the
    /// cluster may need this node's vote.
    ///
    /// # Errors
    /// A file cannot be read or parsed, or the key is not that of the certificate.
    pub fn open(tls: &Tls) -> Result<Option<Arc<Certificate>>, CertificateError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let current = Mutex::new(load(tls, read(tls)?)?);
        Ok(Some(Arc::new(Certificate { tls: tls.clone(), current })))
    }

    /// End of its validity.
    #[must_use]
    pub fn end(&self) -> CertificateEnd {
        CertificateEnd::new(self.current.lock().ends_unix_ms, clock::unix_ms())
    }

    pub(super) fn server_config(&self) -> Arc<ServerConfig> {
        self.current.lock().server.clone()
    }

    pub(super) fn handshake_time(&self) -> Duration {
        Duration::from_millis(self.tls.handshake_timeout_ms)
    }

    /// Follows the files, and keeps the end of the certificate in `metrics`. Never returns.
    pub fn follow(self: Arc<Self>, metrics: Arc<Registry>) -> impl Future<Output = ()> {
        let publish = move |end: CertificateEnd| {
            metrics.set(Metric::CertificateExpiry, end.ends_at_unix_ms.saturating_mul(1000));
        };
        publish(self.end());
        if self.end().is_near() {
            tracing::warn!("the TLS certificate {}", self.end());
        }
        async move {
            let (mut last, mut checks) = (None, 0_u32);
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let certificate = self.clone();
                let Ok(renewed) = tokio::task::spawn_blocking(move || certificate.renew()).await else {
                    continue;
                };
                publish(self.end());
                let error = renewed.err();
                checks = if error == last { checks.saturating_add(1) } else { 1 };
                last = error;
                if let Some(error) = last.as_ref().filter(|_| checks == CHECKS_BEFORE_LOG) {
                    tracing::error!(%error, "keeping the old TLS certificate");
                }
            }
        }
    }

    /// Replaces the certificate if the files have changed.
    fn renew(&self) -> Result<(), CertificateError> {
        let files = read(&self.tls)?;
        if files == self.current.lock().files {
            return Ok(());
        }
        let loaded = load(&self.tls, files)?;
        let end = CertificateEnd::new(loaded.ends_unix_ms, clock::unix_ms());
        if end.is_past() {
            return Err(bad_chain(&self.tls, format!("the certificate {end}")));
        }
        *self.current.lock() = loaded;
        tracing::info!("loaded a new TLS certificate, which {end}");
        Ok(())
    }
}

fn read(tls: &Tls) -> Result<Files, CertificateError> {
    let contents = |path: &str| {
        let mut bytes = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        std::io::Result::Ok(bytes)
    };
    Ok(Files {
        chain: contents(&tls.cert_file).map_err(|error| bad_chain(tls, error))?,
        key: contents(&tls.key_file).map_err(|error| bad_key(tls, error))?,
    })
}

fn load(tls: &Tls, files: Files) -> Result<Loaded, CertificateError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&files.chain).collect();
    let chain = chain.map_err(|_| bad_chain(tls, "its PEM format is damaged"))?;
    let own = chain.first().ok_or_else(|| bad_chain(tls, "it has no certificate in PEM format"))?;
    let own = CertificateInner::<Raw>::from_der(own)
        .map_err(|error| bad_chain(tls, format!("its first certificate is not valid X.509 ({error})")))?;
    let ends_unix_ms = own.tbs_certificate().validity().not_after.to_unix_duration().as_secs() * 1000;
    let key = PrivateKeyDer::from_pem_slice(&files.key)
        .map_err(|_| bad_key(tls, "it has no unencrypted private key in PEM format"))?;
    let server = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                bad_key(tls, format!("it is not the key of the first certificate in {}", tls.cert_file))
            }
            rustls::Error::InvalidCertificate(_) => bad_chain(tls, error),
            _ => bad_key(tls, error),
        })?;
    Ok(Loaded { files, server: Arc::new(server), ends_unix_ms })
}

fn bad_chain(tls: &Tls, cause: impl ToString) -> CertificateError {
    CertificateError { key: "tls.cert_file", file: tls.cert_file.clone(), cause: cause.to_string() }
}

fn bad_key(tls: &Tls, cause: impl ToString) -> CertificateError {
    CertificateError { key: "tls.key_file", file: tls.key_file.clone(), cause: cause.to_string() }
}
