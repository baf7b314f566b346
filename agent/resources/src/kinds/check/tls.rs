//! The TLS connection of an `https` check. The agent's alerts use the same certificate
//! verification.

use std::{
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
        client::{
            WebPkiServerVerifier,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        },
        crypto::{self, CryptoProvider},
        pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
    },
};

use super::config::Tls;
use super::failure::Failure;
use baton_host::{lock, tasks::spawn_blocking};

/// The system's trust store is too large to read for each connection.
const ROOTS_LIFETIME: Duration = Duration::from_secs(30);

/// Performs the handshake. `host` is the value of the `Host` header, with or without a port.
pub(super) async fn connect(stream: TcpStream, host: &str, tls: &Tls) -> Result<TlsStream<TcpStream>, Failure> {
    let name = host.strip_prefix('[').map_or_else(|| host.split(':').next(), |rest| rest.split(']').next());
    let name = ServerName::try_from(name.unwrap_or(host).to_owned()).map_err(|error| error.to_string())?;
    let tls = tls.clone();
    let config = spawn_blocking(move || client_config(&tls)).await.map_err(|error| error.to_string())??;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                format!("{error}; set `ca_file` or `host`, or `verify = false`").into()
            }
            _ => Failure { reason: format!("TLS handshake: {error}"), ..error.into() },
        }
    })
}

/// Builds the settings of one connection. A `ca_file` is read each time, so a renewed certificate
/// applies at once.
pub fn client_config(tls: &Tls) -> Result<ClientConfig, String> {
    #[expect(deprecated, reason = "a health check needs no post-quantum key exchange, and ring is small")]
    let provider = Arc::new(crypto::ring::default_provider());
    let (pinned, roots) = match tls {
        Tls::Unverified => (Vec::new(), None),
        Tls::SystemRoots => (Vec::new(), Some(system_roots())),
        Tls::CaFile(file) => {
            let certificates = read_certificates(file)?;
            (certificates.clone(), Some(root_store(certificates)))
        }
    };
    let chain = roots.map(|roots| WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build());
    let chain = chain.transpose().map_err(|error| format!("no trusted certificates: {error}; set `ca_file`"))?;
    let verifier = Verifier { pinned, chain, provider: Arc::clone(&provider) };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}

/// Reads all certificates of a PEM file.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(certificates) if certificates.is_empty() => Err(format!("{} contains no PEM certificate", file.display())),
        read => read.map_err(|error| format!("cannot read {}: {error}", file.display())),
    }
}

fn system_roots() -> Arc<RootCertStore> {
    static ROOTS: Mutex<Option<(Instant, Arc<RootCertStore>)>> = Mutex::new(None);
    let mut roots = lock(&ROOTS);
    roots.take_if(|(read_at, _)| read_at.elapsed() >= ROOTS_LIFETIME);
    let read = || (Instant::now(), root_store(rustls_native_certs::load_native_certs().certs));
    Arc::clone(&roots.get_or_insert_with(read).1)
}

fn root_store(certificates: Vec<CertificateDer<'static>>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    Arc::new(roots)
}

/// Accepts a pinned certificate, or one with a valid chain. Self-signed certificates rarely pass
/// chain validation.
#[derive(Debug)]
struct Verifier {
    pinned: Vec<CertificateDer<'static>>,
    /// `None` accepts every certificate.
    chain: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pinned.iter().any(|pinned| pinned == certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        match &self.chain {
            Some(chain) => chain.verify_server_cert(certificate, intermediates, name, ocsp, now),
            None => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.chain.is_none() {
            // The signature check would reject X.509 version 1 certificates.
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.chain.is_none() {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(
            message,
            certificate,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
