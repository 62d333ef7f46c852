//! How the nodes of Tidemark reach each other: connections as a handle, an HTTP client on top, and compression.
//!
//! A node opens connections through a [`Connector`] and takes them from a [`Listen`]; nothing else in it knows where
//! bytes come from, so that a simulated cluster can own the network. [`HttpClient`] keeps connections of a
//! connector and sends requests on them. It goes straight to the address of the URL, follows no redirect and
//! does not look into answers. [`TlsConnector`] and [`TlsListener`] encrypt connections.
//! By the [`ClusterSecret`] they know each other. [`Packer`] and [`Unpacker`] compress what a connection carries.
//! [`eager`] tasks carry a message from one connection to the next without a change of threads.
//! A [`Supervisor`] reports the panic of a background task.

mod address;
mod connector;
pub mod eager;
mod files;
mod http;
mod listen;
mod packing;
mod secret;
mod supervisor;
mod tls;

pub use address::{Address, AddressError};
pub use connector::{Connecting, Connector, Io, TcpConnector};
pub use files::{Content, follow as follow_files};
pub use http::{Answer, HttpClient, HttpError, HttpOptions, read_whole};
pub use listen::Listen;
pub use packing::{Packer, UnpackError, Unpacker};
pub use secret::{Admitted, ClusterSecret, ClusterSecretError};
pub use supervisor::{Supervisor, TaskFailure, panic_text};
pub use tls::{
    Accepted, Certificate, CertificateError, PlainHttp, TlsConnector, TlsListener, Transport,
    Trust, TrustError, Uncertified, Way, choose_cryptography, refused_certificate,
};
