//! Explains to an operator why a certificate is refused.

use std::error::Error;
use std::io;
use std::time::{Duration, SystemTime};

use rustls::CertificateError;
use rustls::pki_types::UnixTime;

/// Describes why a handshake failed. `roots` names the trusted CAs in the message.
pub(super) fn describe_handshake(error: &io::Error, roots: &str) -> String {
    let inner = error.get_ref();
    let error = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match error {
        Some(rustls::Error::InvalidCertificate(error)) => {
            format!("its certificate {}", describe_cert_error(error, roots))
        }
        Some(rustls::Error::InvalidMessage(_)) => "it does not speak TLS there".to_owned(),
        Some(error) => error.to_string(),
        None => inner.map_or_else(|| "the connection broke".to_owned(), ToString::to_string),
    }
}

/// If a request failed because of the server's certificate, describes the problem. The text completes "the certificate …". `roots`
/// names the trusted CAs.
pub fn refused_certificate(error: &(dyn Error + 'static), roots: &str) -> Option<String> {
    let mut causes = std::iter::successors(Some(error), |&cause| {
        // The `source` of an I/O error skips the error that it wraps.
        match cause.downcast_ref::<io::Error>() {
            Some(outer) => outer.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => cause.source(),
        }
    });
    let error = causes.find_map(|cause| cause.downcast_ref::<rustls::Error>())?;
    let rustls::Error::InvalidCertificate(error) = error else {
        return None;
    };
    Some(describe_cert_error(error, roots))
}

/// Describes a certificate error. The text completes "the certificate …".
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "rustls has more to say than is told apart here"
)]
pub(super) fn describe_cert_error(error: &CertificateError, roots: &str) -> String {
    if let Some(text) = describe_validity(error) {
        return text;
    }
    match error {
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => {
            let expected = expected.to_str();
            if presented.is_empty() {
                return format!("is for no name, and so not for {expected}");
            }
            let presented = presented.join(", ");
            format!("is for {presented}, and not for {expected}")
        }
        CertificateError::UnknownIssuer => format!("is signed by none of {roots}"),
        // This happens when a CA was recreated under its old name.
        CertificateError::BadSignature => {
            format!("is signed by none of {roots}, but by one of the same name")
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("is not made for {required}")
        }
        error => format!("is not valid: {error}"),
    }
}

/// Returns the expiry date if `error` is about an expired certificate.
pub(super) fn expiry_date(error: &CertificateError) -> Option<String> {
    if let CertificateError::ExpiredContext { not_after, .. } = error {
        Some(date(*not_after).to_string())
    } else {
        None
    }
}

/// Returns the time until the certificate is valid, if `error` is that it is not valid yet.
pub(super) fn until_valid(error: &CertificateError) -> Option<Duration> {
    let CertificateError::NotValidYetContext { time, not_before } = error else {
        return None;
    };
    let seconds = not_before.as_secs().saturating_sub(time.as_secs());
    Some(Duration::from_secs(seconds))
}

fn date(time: UnixTime) -> humantime::Rfc3339Timestamp {
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs());
    humantime::format_rfc3339_seconds(time)
}

/// Describes the error of a certificate that has expired or is not valid yet. `None` for other errors.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "rustls has more to say than is told apart here"
)]
pub(super) fn describe_validity(error: &CertificateError) -> Option<String> {
    match error {
        CertificateError::ExpiredContext { time, not_after } => Some(format!(
            "expired at {}, and it is {}",
            date(*not_after),
            date(*time)
        )),
        CertificateError::NotValidYetContext { time, not_before } => Some(format!(
            "is not valid before {}, and it is {}",
            date(*not_before),
            date(*time)
        )),
        _ => None,
    }
}
