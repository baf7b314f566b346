//! Finds the mistakes in a PEM file that a server may accept and its clients do not.

use tokio_rustls::rustls::{
    CertificateError, Error, InconsistentKeys, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

/// A longer list is a set of authorities, which commonly includes expired ones.
const CHAIN_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateProblem {
    #[error("a certificate or key in it is truncated or malformed")]
    Malformed,
    #[error("its private key does not belong to its first certificate")]
    WrongKey,
    #[error("its certificate has expired")]
    Expired,
    #[error("its certificate is not valid yet")]
    NotValidYet,
}

/// Checks a file if it has certificates or keys in the PEM format.
pub fn check(contents: &[u8]) -> Result<(), CertificateProblem> {
    let count = |marker: &[u8]| contents.split(|byte| *byte == b'\n').filter(|line| line.starts_with(marker)).count();
    if count(b"-----BEGIN CERTIFICATE-") + count(b"-----BEGIN PRIVATE KEY-") == 0 {
        return Ok(());
    }
    let chain = CertificateDer::pem_slice_iter(contents).collect::<Result<Vec<_>, _>>();
    let (Ok(chain), true) = (chain, count(b"-----BEGIN ") == count(b"-----END ")) else {
        return Err(CertificateProblem::Malformed);
    };
    let Some(first) = chain.first().filter(|_| chain.len() <= CHAIN_MAX) else { return Ok(()) };
    #[expect(deprecated, reason = "ring is the provider that the health checks already link")]
    let provider = ring::default_provider();
    // The dates are checked before the issuer, so no authority is needed.
    let verified = ParsedCertificate::try_from(first).and_then(|parsed| {
        let algorithms = provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], UnixTime::now(), algorithms)
    });
    if let Err(Error::InvalidCertificate(error)) = verified {
        match error {
            CertificateError::BadEncoding => return Err(CertificateProblem::Malformed),
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                return Err(CertificateProblem::Expired);
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                return Err(CertificateProblem::NotValidYet);
            }
            _ => {}
        }
    }
    // A key of an unknown type is left to the service's own check.
    match PrivateKeyDer::from_pem_slice(contents).map(|key| CertifiedKey::from_der(chain, key, &provider)) {
        Ok(Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch))) => Err(CertificateProblem::WrongKey),
        _ => Ok(()),
    }
}
