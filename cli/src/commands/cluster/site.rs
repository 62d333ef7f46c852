//! Where a node will be: `REGION=HOST[:PORT]`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use axum::http::Uri;
use tidemark_host::Address;
use tidemark_protocol::Region;
use tidemark_server::config::{PORT_DEFAULT, is_base_url};

/// The region and address of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Site {
    pub(super) region: Region,
    /// The host and port at which other nodes and clients reach the node.
    pub(super) address: Address,
}

impl FromStr for Site {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let site = || {
            let (region, authority) = text.split_once('=')?;
            let region = region.parse().ok()?;
            let address = address(&format!("https://{authority}"))?;
            Some(Self { region, address })
        };
        let form = "REGION=HOST or REGION=HOST:PORT, such as WEUR=db-eu.example";
        site().ok_or_else(|| format!("'{text}' is not of the form {form}"))
    }
}

/// Returns the address of a base URL. The port defaults to Tidemark's.
fn address(url: &str) -> Option<Address> {
    let url = Some(url).filter(|url| is_base_url(url) && !url.ends_with('/'))?;
    let url: Uri = url.parse().ok()?;
    let address = Address::of(&url).ok()?;
    let port = url.port_u16().unwrap_or(PORT_DEFAULT);
    Some(Address { port, ..address })
}

impl Site {
    /// Returns the site of the node at this URL.
    pub(super) fn of(region: Region, url: &str) -> Option<Self> {
        let address = address(url)?;
        Some(Self { region, address })
    }

    /// Returns the host name or IP address that the node's certificate is issued for.
    pub(super) fn host(&self) -> &str {
        &self.address.host
    }

    /// Returns the node's advertised base URL.
    pub(super) fn url(&self) -> String {
        format!("https://{}", self.address)
    }

    /// Returns the name of the node's folder.
    pub(super) fn name(&self) -> String {
        let host = self.host().replace(':', "-");
        match self.address.port {
            PORT_DEFAULT => host,
            port => format!("{host}-{port}"),
        }
    }

    /// Returns the address to listen on: all interfaces, since the advertised address may not be a local one. A node on loopback
    /// listens only there.
    pub(super) fn listen(&self) -> SocketAddr {
        let ip = match self.host().parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => ip,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, self.address.port)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn place_says_how_a_node_is_reached_and_where_it_listens() {
        for (text, url, name, listen) in [
            (
                "ENAM=db-1.example",
                "https://db-1.example:8787",
                "db-1.example",
                "0.0.0.0:8787",
            ),
            (
                "weur=10.0.0.1:443",
                "https://10.0.0.1:443",
                "10.0.0.1-443",
                "0.0.0.0:443",
            ),
            (
                "ENAM=127.0.0.1:9",
                "https://127.0.0.1:9",
                "127.0.0.1-9",
                "127.0.0.1:9",
            ),
            (
                "OC=[fd00::1]",
                "https://[fd00::1]:8787",
                "fd00--1",
                "[::]:8787",
            ),
        ] {
            let site: Site = text.parse().unwrap();
            assert_eq!(site.url(), url);
            assert_eq!(site.name(), name);
            assert_eq!(site.listen().to_string(), listen);
            assert_eq!(Site::of(site.region.clone(), url), Some(site));
        }
        for bad in [
            "",
            "db-1.example",
            "ENAM=",
            "ENAM=a/b",
            "ENAM=a:0",
            "=a",
            "ENAM=http://a",
        ] {
            assert!(bad.parse::<Site>().is_err(), "{bad}");
        }
    }
}
