//! Networking between Tidemark's nodes: connections, an HTTP client, and compression.
//!
//! A node opens connections through a [`tidemark_host::Connector`] and accepts them from a [`Listen`], so that a simulation can
//! replace the network. [`HttpClient`] sends requests on pooled connections. It connects directly to the URL's address, follows
//! no redirect and does not interpret answers. [`TlsConnector`] and [`TlsListener`] encrypt connections. Nodes authenticate
//! each other with the [`ClusterSecret`], which every [`PeerRequest`] carries. [`Packer`] and [`Unpacker`] compress the messages of a connection.

mod compression;
mod crc;
mod file_watch;
mod http;
mod listen;
mod node_certificates;
mod peer;
mod secret;
mod tls;

pub use compression::{Packer, UnpackError, Unpacker};
pub use crc::{check_crc, header_pairs};
pub use file_watch::{Content, follow as follow_files};
pub use http::{Answer, HttpClient, HttpError, HttpOptions, read_whole};
pub use listen::Listen;
pub use node_certificates::require_certificate;
pub use peer::{PeerClient, PeerHttpError, PeerRequest, unauthorized};
pub use secret::{AuthorizedPeer, ClusterSecret, ClusterSecretError};
pub use tls::{
    AcceptedStream, Certificate, CertificateError, ConnectionInfo, PeerCertError, PlainHttp,
    TlsConnector, TlsListener, Transport, Trust, TrustError, install_crypto_provider,
    refused_certificate,
};
