//! The key of the link between nodes, as configurations for rustls.
//!
//! Every node derives the same Ed25519 key from the cluster secret. Both sides present it as a raw public key
//! (RFC 7250) and accept no other. There are no certificates, so nothing expires and no clock matters.
//! Sessions are never resumed, because a resumed session does not check the key again.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    ServerConfig, SignatureScheme,
};

use crate::secret::{ClusterSecret, is_cluster_id};

/// PKCS#8 of an Ed25519 key, up to its seed of 32 bytes (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// DER of an X.501 name, up to its common name of 16 bytes: the cluster id.
const NAME_PREFIX: &[u8] = b"\x30\x1b\x31\x19\x30\x17\x06\x03\x55\x04\x03\x0c\x10";

/// The key of one cluster.
pub(crate) struct LinkKey {
    pub(crate) cluster_id: String,
    key: Arc<CertifiedKey>,
    client: ClientConfig,
    server: ServerConfig,
}

impl LinkKey {
    #[expect(clippy::expect_used, reason = "any 32 bytes are an Ed25519 seed, and ring supports TLS 1.3")]
    pub(crate) fn new(secret: &ClusterSecret) -> Self {
        Self::derive(secret).expect("rustls accepts the key of the link")
    }

    fn derive(secret: &ClusterSecret) -> Result<Self, Error> {
        let provider = Arc::new(ring::default_provider());
        let pkcs8 = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &secret.derive("link key")].concat());
        let private = provider.key_provider.load_private_key(pkcs8.into())?;
        let public = private.public_key().ok_or(CertificateError::BadEncoding)?.into_owned();
        let key = Arc::new(CertifiedKey::new(vec![public.to_vec().into()], private));
        let cluster_id = secret.cluster_id().to_owned();
        let verifier = Arc::new(SameKey {
            public,
            algorithms: provider.signature_verification_algorithms,
            cluster: [[NAME_PREFIX, cluster_id.as_bytes()].concat().into()],
        });

        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_no_client_auth();
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key.clone())));
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self { cluster_id, key, client, server })
    }

    /// The configuration for one outgoing connection, and the place where its handshake notes the cluster id
    /// that the server claims. The claim is not authenticated: use it only to explain a failure.
    pub(crate) fn client_config(&self) -> (ClientConfig, Arc<OnceLock<String>>) {
        let (mut config, server_cluster) = (self.client.clone(), Arc::<OnceLock<String>>::default());
        config.client_auth_cert_resolver =
            Arc::new(ClientKey { key: self.key.clone(), server_cluster: server_cluster.clone() });
        (config, server_cluster)
    }

    /// The configuration for incoming connections.
    pub(crate) fn server_config(&self) -> ServerConfig {
        self.server.clone()
    }
}

/// Presents the key to a server. The server's request for it names the server's cluster as the authority.
#[derive(Debug)]
struct ClientKey {
    key: Arc<CertifiedKey>,
    server_cluster: Arc<OnceLock<String>>,
}

impl ResolvesClientCert for ClientKey {
    fn resolve(&self, authorities: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let name = authorities.first().and_then(|name| str::from_utf8(name.strip_prefix(NAME_PREFIX)?).ok());
        if let Some(cluster_id) = name.filter(|name| is_cluster_id(name)) {
            self.server_cluster.get_or_init(|| cluster_id.to_owned());
        }
        Some(self.key.clone())
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Accepts the other side only if it has this node's key.
#[derive(Debug)]
struct SameKey {
    public: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
    cluster: [DistinguishedName; 1],
}

type Verified = Result<HandshakeSignatureValid, Error>;

impl SameKey {
    /// The other side gets the alert `access_denied` for another key.
    fn check_key(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        if key.as_ref() == self.public.as_ref() {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn check_signature(&self, message: &[u8], signature: &DigitallySignedStruct) -> Verified {
        verify_tls13_signature_with_raw_key(message, &self.public, signature, &self.algorithms)
    }
}

impl ServerCertVerifier for SameKey {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(key).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verified {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verified {
        self.check_signature(message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for SameKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.cluster
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(key).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verified {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verified {
        self.check_signature(message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use rustls::client::AlwaysResolvesClientRawPublicKeys;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    fn ours() -> LinkKey {
        LinkKey::new(&ClusterSecret::from_text("a secret that a secret store has made").unwrap())
    }

    /// Another key, and our public key with another private key: the port shows it to anybody.
    fn false_keys() -> [Arc<CertifiedKey>; 2] {
        let other = LinkKey::new(&ClusterSecret::from_text(&"another secret ".repeat(3)).unwrap()).key;
        [Arc::new(CertifiedKey::new(ours().key.cert.clone(), other.key.clone())), other]
    }

    /// Agrees to raw public keys, and then presents none.
    #[derive(Debug)]
    struct NoKey;

    impl ResolvesClientCert for NoKey {
        fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
            None
        }

        fn only_raw_public_keys(&self) -> bool {
            true
        }

        fn has_certs(&self) -> bool {
            true
        }
    }

    /// Whether the client and the server accept the handshake.
    async fn handshake(client: ClientConfig, server: ServerConfig) -> (bool, bool) {
        let (near, far) = tokio::io::duplex(16 * 1024);
        let client = TlsConnector::from(Arc::new(client)).connect("a.peer".try_into().unwrap(), near);
        let (client, server) = tokio::join!(client, TlsAcceptor::from(Arc::new(server)).accept(far));
        (client.is_ok(), server.is_ok())
    }

    #[tokio::test]
    async fn two_nodes_with_one_secret_accept_each_other() {
        assert_eq!(handshake(ours().client_config().0, ours().server_config()).await, (true, true));
    }

    #[tokio::test]
    async fn a_client_without_the_private_key_is_refused() {
        for key in false_keys() {
            let mut client = ours().client_config().0;
            client.client_auth_cert_resolver = Arc::new(AlwaysResolvesClientRawPublicKeys::new(key));
            assert_eq!(handshake(client, ours().server_config()).await, (true, false));
        }
    }

    #[tokio::test]
    async fn a_client_that_presents_no_key_is_refused() {
        let mut client = ours().client_config().0;
        client.client_auth_cert_resolver = Arc::new(NoKey);
        assert_eq!(handshake(client, ours().server_config()).await, (true, false));
    }

    #[tokio::test]
    async fn a_server_without_the_private_key_is_refused() {
        for key in false_keys() {
            let mut server = ours().server_config();
            server.cert_resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(key));
            assert_eq!(handshake(ours().client_config().0, server).await, (false, false));
        }
    }
}
