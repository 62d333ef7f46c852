//! Networking between Tidemark's nodes.
//!
//! - [`tidemark_host::Connector`] opens connections and [`Listen`] accepts them. A simulation replaces both.
//! - [`TlsConnector`] and [`TlsListener`] implement them with TLS.
//! - [`HttpClient`] sends requests on pooled connections, without proxies or redirects.
//! - [`PeerRequest`] is a request to another node, authenticated by the [`ClusterSecret`]. [`admit_only`] checks it there.
//! - [`Packer`] and [`Unpacker`] compress the messages of a connection.

mod compression;
mod crc;
mod entrance;
mod file_watch;
mod http;
mod listen;
mod monitored_stream;
mod movable_stream;
mod node_certificates;
mod older_node;
mod peer;
mod secret;
mod tls;

pub use compression::{Packer, UnpackError, Unpacker};
pub use crc::{check_crc, header_pairs};
pub use entrance::{BodyError, Sender, admit_only, read_body, read_json};
pub use file_watch::{Content, follow as follow_files};
pub use http::{Answer, HttpClient, HttpError, HttpOptions, read_whole};
pub use listen::Listen;
pub use monitored_stream::{BUFFERED_BYTES, SILENCE_MAX};
pub use movable_stream::MovableStream;
pub use node_certificates::require_certificate;
pub use older_node::refuse_older_node;
pub use peer::{PeerClient, PeerHttpError, PeerRequest, REGION_CONNECT_TIMEOUT};
pub use secret::{AuthorizedPeer, ClusterSecret, ClusterSecretError};
pub use tls::{
    AcceptedStream, Certificate, CertificateError, ConnectionInfo, PeerCertError, PlainHttp,
    TlsConnector, TlsListener, Transport, Trust, TrustError, install_crypto_provider,
    refused_certificate,
};
