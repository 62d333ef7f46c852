//! Recognizes the names of this machine in URLs.

use std::net::IpAddr;

/// Whether `host`, of a URL, can only be this machine.
pub fn is_loopback_host(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
