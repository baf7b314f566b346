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
    check_at(contents, UnixTime::now())
}

fn check_at(contents: &[u8], now: UnixTime) -> Result<(), CertificateProblem> {
    let count = |marker: &[u8]| contents.split(|byte| *byte == b'\n').filter(|line| line.starts_with(marker)).count();
    let has_key =
        count(b"-----BEGIN ") > 0 && baton_host::secrets::contains_private_key(&String::from_utf8_lossy(contents));
    if count(b"-----BEGIN CERTIFICATE-") == 0 && !has_key {
        return Ok(());
    }
    let chain = CertificateDer::pem_slice_iter(contents).collect::<Result<Vec<_>, _>>();
    let (Ok(chain), true) = (chain, count(b"-----BEGIN ") == count(b"-----END ")) else {
        return Err(CertificateProblem::Malformed);
    };
    if chain.len() > CHAIN_MAX {
        return Ok(());
    }
    let Some(first) = chain.first() else { return Ok(()) };
    #[expect(deprecated, reason = "ring is the provider that the health checks already link")]
    let provider = ring::default_provider();
    // The dates are checked before the issuer, so no authority is needed.
    let verified = ParsedCertificate::try_from(first).and_then(|parsed| {
        let algorithms = provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], now, algorithms)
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

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns a key and its certificate.
    fn generate(days: i32) -> (String, String) {
        let script = format!(
            "openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout key -out request &&
             echo subjectAltName=DNS:a >names && openssl x509 -req -in request -key key -days {days} -extfile names"
        );
        let dir = tempfile::tempdir().unwrap();
        let output = Command::new("sh").args(["-c", &script]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        (std::fs::read_to_string(dir.path().join("key")).unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn truncated_mismatched_and_expired_certificates_are_found() {
        let ((key, valid), (other_key, expired)) = (generate(1), generate(0));
        let later = UnixTime::since_unix_epoch(std::time::Duration::from_secs(UnixTime::now().as_secs() + 60));
        let check = |parts: &[&str]| check_at(parts.concat().as_bytes(), later).err();
        assert_eq!([check(&[&valid, &key]), check(&[&key, &valid.replace('\n', "\r\n")]), check(&["text"])], [None; 3]);
        assert_eq!(check(&[&valid[..300], "\n", &key]), Some(CertificateProblem::Malformed));
        assert_eq!(check(&[&valid, &key[..100]]), Some(CertificateProblem::Malformed));
        assert_eq!(check(&[&valid, &other_key]), Some(CertificateProblem::WrongKey));
        assert_eq!(check(&[&expired]), Some(CertificateProblem::Expired));
    }
}
