//! A cluster's own certificate authority: a key, and the certificates that it signs.
//!
//! The authority's name is derived from its key, so only the key has to be kept.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;

/// How long the CA certificate is valid. The period is long, because replacing the CA is hard.
pub(super) const VALIDITY_MAX: Duration = Duration::from_secs(20 * 365 * 86_400);
/// Certificates are valid from this long before their creation, because clocks differ.
const BACKDATE: Duration = Duration::from_secs(86_400);
/// How many bytes of the key's digest go into the authority's name.
const NAME_BYTES: usize = 4;

/// A certificate authority.
pub(super) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Generates a new authority.
    pub(super) fn generate() -> Result<Self, rcgen::Error> {
        Ok(Self::of(KeyPair::generate()?))
    }

    /// Reads an authority from its key in PEM.
    pub(super) fn read(key: &str) -> anyhow::Result<Self> {
        match KeyPair::from_pem(key) {
            Err(rcgen::Error::PemError(_)) => anyhow::bail!(tidemark_host::redact::pem_error(key)),
            key => Ok(Self::of(key?)),
        }
    }

    fn of(key: KeyPair) -> Self {
        Self(Issuer::new(params(&key), key))
    }

    /// Returns the private key in PEM. Its holder can impersonate any node.
    pub(super) fn key(&self) -> String {
        self.0.key().serialize_pem()
    }

    /// Returns the authority's certificate in PEM.
    pub(super) fn certificate(&self) -> Result<String, rcgen::Error> {
        let key = self.0.key();
        Ok(valid_for(params(key), VALIDITY_MAX).self_signed(key)?.pem())
    }

    /// Returns a new certificate and its key in PEM. The first of `hosts` is the node's own name. The node presents the
    /// certificate both as a server and as a client of other nodes.
    pub(super) fn certify(
        &self,
        hosts: Vec<String>,
        valid: Duration,
    ) -> Result<String, rcgen::Error> {
        let own = hosts.first().cloned().unwrap_or_default();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name.push(DnType::CommonName, own);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let certificate = valid_for(params, valid).signed_by(&key, &self.0)?;
        Ok(certificate.pem() + &key.serialize_pem())
    }
}

fn params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let digest = params.key_identifier(key);
    let digest = digest.iter().take(NAME_BYTES);
    let digest: String = digest.map(|byte| format!("{byte:02x}")).collect();
    let name = format!("Tidemark authority {digest}");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Makes a certificate valid from now on, for this long.
fn valid_for(mut params: CertificateParams, valid: Duration) -> CertificateParams {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock.unix_ms());
    params.not_before = now - BACKDATE;
    params.not_after = now + valid;
    params
}
