//! The CRC that protects HTTP requests and responses between nodes, where a corrupt byte could silently change SQL or a row.
//!
//! The header [`crate::headers::CRC_HEADER`] has up to two CRCs of eight hex digits. The second covers the body, and is omitted if
//! the body is streamed. The first covers the request or status line, the headers, and the second CRC.

use std::fmt;
use std::str::FromStr;

/// The CRC leaves out these headers: they concern the connection, and are set later or by other software.
const EXCLUDED_HEADERS: [&str; 11] = [
    "accept",
    "connection",
    "content-length",
    "date",
    "expect",
    "host",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    crate::headers::CRC_HEADER,
];

/// The CRCs of a request or an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageCrc {
    /// Covers the meaningful parts of the first line, all headers but those of the connection, and `body`.
    pub head: u32,
    /// Covers the body. A body that is streamed has none.
    pub body: Option<u32>,
}

/// The reason why a request or an answer failed its CRC check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CrcError {
    /// The header is missing or malformed.
    #[error("it comes without a guard")]
    Missing,
    /// The first line or a header was damaged.
    #[error("its head has CRC {got:08x}, and says {expected:08x}")]
    Head {
        /// The CRC of what arrived.
        got: u32,
        /// The CRC that the sender computed.
        expected: u32,
    },
    /// The body was damaged.
    #[error("its body has CRC {got:08x}, and says {expected:08x}")]
    Body {
        /// The CRC of what arrived.
        got: u32,
        /// The CRC that the sender computed.
        expected: u32,
    },
}

impl MessageCrc {
    /// Computes the CRC of a message from the words of its first line, its headers in any order, and its body's CRC.
    pub fn of<'a>(
        words: &[&str],
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
        body: Option<u32>,
    ) -> Self {
        let mut headers: Vec<_> = headers
            .filter(|(name, _)| !EXCLUDED_HEADERS.contains(name))
            .collect();
        // A stable sort, so that repeated headers keep their order.
        headers.sort_by_key(|(name, _)| *name);
        let mut crc = crc32fast::Hasher::new();
        let mut part = |bytes: &[u8]| {
            crc.update(&(bytes.len() as u64).to_le_bytes());
            crc.update(bytes);
        };
        for word in words {
            part(word.as_bytes());
        }
        for (name, value) in headers {
            part(name.as_bytes());
            part(value);
        }
        match body {
            Some(body) => part(&body.to_le_bytes()),
            None => part(&[]),
        }
        let head = crc.finalize();
        Self { head, body }
    }

    /// Checks a head that arrived with this CRC. Returns the CRC that the body must have.
    pub fn check_head<'a>(
        self,
        words: &[&str],
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Option<u32>, CrcError> {
        let got = Self::of(words, headers, self.body).head;
        let expected = self.head;
        if got == expected {
            Ok(self.body)
        } else {
            Err(CrcError::Head { got, expected })
        }
    }
}

/// Computes the CRC of a body.
pub fn body_crc<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    pieces.into_iter().for_each(|piece| crc.update(piece));
    crc.finalize()
}

/// The CRC of a body that comes piece by piece.
#[derive(Clone, Debug, Default)]
pub struct BodyCrc(crc32fast::Hasher);

impl BodyCrc {
    /// Adds the next piece of the body.
    pub fn update(&mut self, piece: &[u8]) {
        self.0.update(piece);
    }

    /// Checks the pieces so far against the CRC that the sender computed.
    pub fn check(&self, expected: u32) -> Result<(), CrcError> {
        let got = self.0.clone().finalize();
        if got == expected {
            Ok(())
        } else {
            Err(CrcError::Body { got, expected })
        }
    }
}

impl fmt::Display for MessageCrc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.head)?;
        self.body.map_or(Ok(()), |body| write!(f, "-{body:08x}"))
    }
}

impl FromStr for MessageCrc {
    type Err = CrcError;

    fn from_str(text: &str) -> Result<Self, CrcError> {
        let (head, body) = match text.split_once('-') {
            Some((head, body)) => (head, Some(crc(body)?)),
            None => (text, None),
        };
        let head = crc(head)?;
        Ok(Self { head, body })
    }
}

fn crc(text: &str) -> Result<u32, CrcError> {
    let plain = text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    let crc = plain.then(|| u32::from_str_radix(text, 16).ok()).flatten();
    crc.ok_or(CrcError::Missing)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const WORDS: [&str; 2] = ["POST", "/d1/x/query"];
    const HEADERS: [(&str, &[u8]); 3] = [
        (
            "tidemark-request-id",
            b"11111111-2222-4333-8444-555555555555",
        ),
        ("x-d1-bookmark", b"first-primary"),
        ("host", b"one"),
    ];

    fn sample() -> MessageCrc {
        MessageCrc::of(
            &WORDS,
            HEADERS.into_iter(),
            Some(body_crc([&b"SELECT 1"[..]])),
        )
    }

    #[test]
    fn text_round_trips_and_malformed_text_is_refused() {
        for crc in [
            sample(),
            MessageCrc {
                body: None,
                ..sample()
            },
        ] {
            assert_eq!(crc.to_string().parse(), Ok(crc));
        }
        let text = sample().to_string();
        for bad in ["", "1", "+1234567", "12345678-", "123456789", &text[..16]] {
            assert_eq!(bad.parse::<MessageCrc>(), Err(CrcError::Missing), "{bad}");
        }
    }

    #[test]
    fn anything_that_differs_in_a_head_is_noticed_but_not_the_order_or_the_connection() {
        let crc = sample();
        let mut other = HEADERS;
        other.reverse();
        other[0].1 = b"two";
        assert_eq!(crc.check_head(&WORDS, other.into_iter()), Ok(crc.body));
        let refused = |words: &[&str], headers: &[(&str, &[u8])]| {
            crc.check_head(words, headers.iter().copied()).is_err()
        };
        assert!(refused(&["POST", "/d1/y/query"], &HEADERS));
        assert!(refused(&["POST", "/d1/x/quer", "y"], &HEADERS));
        assert!(refused(&WORDS, &HEADERS[1..]));
        let mut changed = HEADERS;
        changed[0].1 = b"11111111-2222-4333-8444-555555555556";
        assert!(refused(&WORDS, &changed));
        let mut renamed = HEADERS;
        renamed[1].0 = "x-d1-bookmarl";
        assert!(refused(&WORDS, &renamed));
        let body = MessageCrc {
            body: Some(1),
            ..crc
        };
        assert!(body.check_head(&WORDS, HEADERS.into_iter()).is_err());
    }

    #[test]
    fn a_body_in_pieces_is_checked_as_a_whole() {
        let expected = sample().body.unwrap();
        let mut crc = BodyCrc::default();
        crc.update(b"SELECT ");
        assert!(crc.check(expected).is_err());
        crc.update(b"1");
        assert_eq!(crc.check(expected), Ok(()));
    }
}
