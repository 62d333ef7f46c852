//! A cluster's own authority: a key, and the certificates that it signs.
//!
//! Its name is made of its key, so that the key is all that has to be kept.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;

/// How long the authority is valid: changing it takes more than changing what it signs.
pub(super) const VALID_MAX: Duration = Duration::from_secs(20 * 365 * 86_400);
/// How much earlier certificates begin than now: clocks differ.
const EARLY: Duration = Duration::from_secs(86_400);
/// Bytes of its key's digest in its name.
const NAME_BYTES: usize = 4;

/// See the module.
pub(super) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// A new one.
    pub(super) fn found() -> Result<Self, rcgen::Error> {
        Ok(Self::of(KeyPair::generate()?))
    }

    /// The one that has this key, in PEM.
    pub(super) fn read(key: &str) -> Result<Self, rcgen::Error> {
        Ok(Self::of(KeyPair::from_pem(key)?))
    }

    fn of(key: KeyPair) -> Self {
        Self(Issuer::new(params(&key), key))
    }

    /// Its key, in PEM. Whoever has it can pass for any node.
    pub(super) fn key(&self) -> String {
        self.0.key().serialize_pem()
    }

    /// Its own certificate, in PEM: for all who are to believe it.
    pub(super) fn certificate(&self) -> Result<String, rcgen::Error> {
        let key = self.0.key();
        Ok(valid_for(params(key), VALID_MAX).self_signed(key)?.pem())
    }

    /// A certificate for a node that is reached by these names and addresses, the first of which is its own, and its new key,
    /// in PEM. The node shows it to those who reach it, and to other nodes that it reaches.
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

/// From now on, for this long.
fn valid_for(mut params: CertificateParams, valid: Duration) -> CertificateParams {
    let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(SystemClock.unix_ms());
    params.not_before = now - EARLY;
    params.not_after = now + valid;
    params
}
