//! Opens connections, with TLS if the address asks for it.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_host::{Address, Connecting, Connector, Io};
use tidemark_protocol::steps_down_from_tls;
use tokio::net::TcpStream;

use super::{Certificate, Trust, refusal};
use crate::monitored_stream::MonitoredStream;

/// TCP, with TLS over it for `https` and `wss`.
#[derive(Clone, derive_more::Debug)]
#[debug("TlsConnector {{ trust: {:?}, .. }}", trust.name())]
pub struct TlsConnector {
    trust: Trust,
    tls: tokio_rustls::TlsConnector,
    budget: Option<Arc<Budget>>,
    given: Vec<String>,
}

impl TlsConnector {
    /// Trusts these authorities, and sends `certificate` to servers that ask for one.
    pub fn new(trust: Trust, certificate: Option<&Certificate>) -> Self {
        let mut config = trust.client_config();
        if let Some(certificate) = certificate {
            config.client_auth_cert_resolver = certificate.client_resolver();
        }
        let tls = Arc::new(config).into();
        Self {
            trust,
            tls,
            budget: None,
            given: Vec::new(),
        }
    }

    /// Counts connections against a node's file handles.
    #[must_use]
    pub fn within(self, budget: &Arc<Budget>) -> Self {
        let budget = Some(Arc::clone(budget));
        Self { budget, ..self }
    }

    /// Names the URLs that the node was given. If one has TLS, no other address is connected without it.
    #[must_use]
    pub fn given(self, urls: &[&String]) -> Self {
        let addresses = urls
            .iter()
            .filter_map(|it| Address::of(&it.parse().ok()?).ok());
        let given = addresses.map(|it| url_of(&it)).collect();
        Self { given, ..self }
    }

    fn open<'a>(&'a self, to: &'a Address, is_patient: bool) -> Connecting<'a> {
        Box::pin(async move {
            if steps_down_from_tls(&self.given, &url_of(to)) {
                return Err(io::Error::other(format!(
                    "http://{to} has no TLS, and this node was given https://, so it sends nothing \
                     there: give it that voter's https:// address with --via"
                )));
            }
            let stream = TcpStream::connect((to.host.as_str(), to.port)).await?;
            stream.set_nodelay(true)?;
            let stream = MonitoredStream::new(stream, is_patient)?;
            if !to.tls {
                return Ok(Box::new(stream) as Box<dyn Io>);
            }
            let name = ServerName::try_from(to.host.clone()).map_err(|error| {
                let text = format!("'{}' cannot be asked for over TLS: {error}", to.host);
                io::Error::new(io::ErrorKind::InvalidInput, text)
            })?;
            let handshake = self.tls.connect(name, stream).await;
            let stream = handshake.map_err(|error| {
                let cause = refusal::describe_handshake(&error, &self.trust.name());
                io::Error::new(error.kind(), format!("no TLS with {to}: {cause}"))
            })?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }
}

fn url_of(address: &Address) -> String {
    format!("http{}://{address}", if address.tls { "s" } else { "" })
}

impl Connector for TlsConnector {
    fn reserve_handle(&self) -> io::Result<Option<Reservation>> {
        let Some(handles) = self.budget.as_ref().map(|budget| &budget.file_handles) else {
            return Ok(None);
        };
        if handles.left() == 0 {
            return Err(io::Error::other("this process has no file handle to spare"));
        }
        Ok(Some(handles.connections.reserve_anyway(Holder::NODE, 1)))
    }

    fn connect<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        self.open(to, false)
    }

    fn connect_patient<'a>(&'a self, to: &'a Address) -> Connecting<'a> {
        self.open(to, true)
    }
}
