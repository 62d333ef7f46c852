//! How the nodes of Tidemark reach each other: connections as a handle, an HTTP client on top, and compression.
//!
//! A node opens connections through a [`tidemark_host::Connector`] and takes them from a [`Listen`]; nothing else in it knows where
//! bytes come from, so that a simulated cluster can own the network. [`HttpClient`] keeps connections of a
//! connector and sends requests on them. It goes straight to the address of the URL, follows no redirect and
//! does not look into answers. [`TlsConnector`] and [`TlsListener`] encrypt connections.
//! By the [`ClusterSecret`] they know each other. [`Packer`] and [`Unpacker`] compress what a connection carries.

mod compression;
mod file_watch;
mod http;
mod listen;
mod node_certificates;
mod peer;
mod secret;
mod tls;

pub use compression::{Packer, UnpackError, Unpacker};
pub use file_watch::{Content, follow as follow_files};
pub use http::{Answer, HttpClient, HttpError, HttpOptions, read_whole};
pub use listen::Listen;
pub use node_certificates::require_certificate;
pub use peer::{PeerClient, PeerHttpError, unauthorized};
pub use secret::{Admitted, ClusterSecret, ClusterSecretError};
pub use tls::{
    Accepted, Certificate, CertificateError, PlainHttp, TlsConnector, TlsListener, Transport,
    Trust, TrustError, Uncertified, Way, choose_cryptography, refused_certificate,
};
