//! A voter of the cell as text: `ID=URL`.

use std::str::FromStr;

use serde::Deserialize;
use tidemark_protocol::NodeId;

/// A node's id as it is given: hexadecimal digits, leading zeros or not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, derive_more::Into)]
#[serde(try_from = "String")]
#[into(Option<NodeId>)]
pub struct HexNodeId(pub NodeId);

/// A voter: `1=http://10.0.1.5:8787`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, derive_more::Display)]
#[serde(try_from = "String")]
#[display("{:x}={url}", node.0)]
pub struct Voter {
    /// The voter's node id.
    pub node: NodeId,
    /// The base URL at which other nodes reach the voter.
    pub url: String,
}

/// The text is not a node's id.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("'{0}' is not a node id: want 1 to 16 hexadecimal digits, not all zero")]
pub struct IdError(String);

/// The text is not a voter.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VoterError {
    #[error("'{0}' is not a voter: want ID=URL")]
    Form(String),
    #[error(transparent)]
    Id(#[from] IdError),
}

impl FromStr for HexNodeId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u64::from_str_radix(text, 16) {
            // Some formats use zero for "no node".
            Ok(id @ 1..) if digits => Ok(Self(NodeId(id))),
            _ => Err(IdError(text.to_owned())),
        }
    }
}

impl FromStr for Voter {
    type Err = VoterError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let malformed = || VoterError::Form(text.to_owned());
        let (id, url) = text.split_once('=').ok_or_else(malformed)?;
        let HexNodeId(node) = id.parse()?;
        Ok(Self {
            node,
            url: url.to_owned(),
        })
    }
}

tidemark_protocol::string_conversions!(HexNodeId);
tidemark_protocol::string_conversions!(Voter);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn voters_are_read_and_shown() {
        for (text, shown) in [
            ("1=http://a:1", "1=http://a:1"),
            ("00000000000000ab=http://b", "ab=http://b"),
        ] {
            assert_eq!(text.parse::<Voter>().unwrap().to_string(), shown);
        }
        for bad in [
            "",
            "1",
            "=http://a",
            "0=http://a",
            "+1=http://a",
            "x=http://a",
            "11112222333344445=http://a",
        ] {
            assert!(bad.parse::<Voter>().is_err(), "{bad}");
        }
    }
}
