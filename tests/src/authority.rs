//! A cluster's certificate authority and the certificate of its nodes, as files that a test can renew.

use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// Writes a certificate and its key where the flags of the nodes point.
#[derive(Debug)]
pub struct Authority {
    directory: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a certificate authority with its files in `directory`, and issues a certificate.
    pub fn found(directory: &Path) -> Self {
        let authority = Self {
            directory: directory.to_owned(),
            issuer: issuer(),
        };
        authority.trust(&authority.issuer.pem());
        authority.renew();
        authority
    }

    /// The flags that make a node use the certificate, trust the authority, and refuse plain HTTP.
    pub fn words(&self) -> Vec<String> {
        let path = |path: PathBuf| path.display().to_string();
        let words = [
            ("--tls-cert", path(self.certificate())),
            ("--tls-key", path(self.key())),
            ("--tls-ca", path(self.roots())),
            ("--plain-http", "nobody".to_owned()),
        ];
        let words = words.into_iter();
        words
            .flat_map(|(flag, value)| [flag.to_owned(), value])
            .collect()
    }

    /// The file of trusted root certificates.
    pub fn roots(&self) -> PathBuf {
        self.directory.join("authorities.pem")
    }

    /// File of the certificate.
    pub fn certificate(&self) -> PathBuf {
        self.directory.join("certificate.pem")
    }

    /// The file of the certificate's private key.
    pub fn key(&self) -> PathBuf {
        self.directory.join("key.pem")
    }

    /// Replaces the certificate and key with new ones.
    pub fn renew(&self) {
        let names = ["127.0.0.1".to_owned(), "localhost".to_owned()];
        let params = CertificateParams::new(names).expect("names of this machine");
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        std::fs::write(self.certificate(), certificate.pem()).expect("write the certificate");
        std::fs::write(self.key(), key.serialize_pem()).expect("write the key");
    }

    /// Switches to a new authority, which signs all later certificates. Both the old and the new one are trusted.
    pub fn rotate(&mut self) {
        let former = std::mem::replace(&mut self.issuer, issuer());
        let both = former.pem() + &self.issuer.pem();
        self.trust(&both);
    }

    /// Stops trusting the previous authority.
    pub fn distrust_previous(&self) {
        self.trust(&self.issuer.pem());
    }

    /// Replaces the trusted roots atomically, because a client that starts meanwhile reads the file only once.
    fn trust(&self, authorities: &str) {
        let next = self.roots().with_extension("new");
        std::fs::write(&next, authorities).expect("write the authorities");
        std::fs::rename(next, self.roots()).expect("replace the authorities");
    }
}

fn issuer() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    // Use a unique name: authorities with the same name would be tried for each other's certificates.
    let name = format!("authority {:x}", fastrand::u64(..));
    params.distinguished_name.push(DnType::CommonName, name);
    let key = KeyPair::generate().expect("a key");
    CertifiedIssuer::self_signed(params, key).expect("a certificate of its own")
}
