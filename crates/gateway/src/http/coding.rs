//! The content codings gzip and zstd, and which of them a client accepts.

use std::io::{self, Read, Write};
use std::mem::take;

use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use tidemark_router::http::decompression::ZSTD_WINDOW_LOG_MAX;

/// Both levels are fast ones, since a client waits for the answer.
const GZIP_LEVEL: Compression = Compression::new(3);
const ZSTD_LEVEL: i32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Coding {
    Gzip,
    Zstd,
}

impl Coding {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    /// Returns the coding that a value of `Accept-Encoding` prefers. zstd wins a tie.
    pub(super) fn preferred(accepted: &str) -> Option<Self> {
        let (gzip, zstd) = (Self::Gzip.weight(accepted), Self::Zstd.weight(accepted));
        let (coding, best) = if zstd >= gzip {
            (Self::Zstd, zstd)
        } else {
            (Self::Gzip, gzip)
        };
        let plain = weight_of("identity", accepted).unwrap_or(0.0);
        (best > 0.0 && best >= plain).then_some(coding)
    }

    /// Returns this coding's `q` weight in an `Accept-Encoding` value. Zero means that the client does not accept it.
    pub(crate) fn weight(self, accepted: &str) -> f32 {
        // Many clients that send `*` are older than zstd.
        let any = || weight_of("*", accepted).filter(|_| self == Self::Gzip);
        weight_of(self.name(), accepted).or_else(any).unwrap_or(0.0)
    }

    /// Recognises a coding by the first bytes of the data.
    pub(super) fn of(data: &[u8]) -> Option<Self> {
        match data {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Self::Zstd),
            _ => None,
        }
    }

    /// Returns a reader that decompresses `data`.
    pub(super) fn decoder(self, data: Bytes) -> io::Result<Box<dyn Read + Send>> {
        Ok(match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(data.reader())),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(data.reader())?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        })
    }
}

/// Returns the weight of `name`, if it is listed. A malformed weight counts as zero.
fn weight_of(name: &str, accepted: &str) -> Option<f32> {
    accepted.split(',').find_map(|element| {
        let (listed, weight) = element.split_once(';').unwrap_or((element, "q=1"));
        listed.trim().eq_ignore_ascii_case(name).then(|| {
            let weight = weight
                .split_once('=')
                .and_then(|(_, value)| value.trim().parse().ok());
            weight
                .filter(|weight| (0.0..=1.0).contains(weight))
                .unwrap_or(0.0)
        })
    })
}

/// Compresses one body, step by step.
pub(super) enum Encoder {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    /// With the `length` of the content, zstd takes less memory.
    pub(super) fn new(coding: Coding, length: Option<u64>) -> io::Result<Self> {
        Ok(match coding {
            Coding::Gzip => Self::Gzip(Box::new(GzEncoder::new(Vec::new(), GZIP_LEVEL))),
            Coding::Zstd => {
                let mut encoder = zstd::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
                encoder.set_pledged_src_size(length)?;
                encoder.include_checksum(true)?;
                Self::Zstd(encoder)
            }
        })
    }

    /// Compresses `pieces`. The receiver can decode all of them from the output so far.
    pub(super) fn encode(&mut self, pieces: &[Bytes], is_last: bool) -> io::Result<Bytes> {
        let output = match self {
            Self::Gzip(encoder) => {
                pieces
                    .iter()
                    .try_for_each(|piece| encoder.write_all(piece))?;
                if is_last {
                    encoder.try_finish()?
                } else {
                    encoder.flush()?
                }
                encoder.get_mut()
            }
            Self::Zstd(encoder) => {
                pieces
                    .iter()
                    .try_for_each(|piece| encoder.write_all(piece))?;
                if is_last {
                    encoder.do_finish()?
                } else {
                    encoder.flush()?
                }
                encoder.get_mut()
            }
        };
        Ok(take(output).into())
    }
}

#[cfg(test)]
mod tests {
    use super::Coding::{self, Gzip, Zstd};

    #[test]
    fn the_coding_with_the_greatest_weight_is_chosen() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", Some(Zstd)),
            ("deflate,GZIP", Some(Gzip)),
            ("zstd;q=0.5, gzip ; Q=0.8", Some(Gzip)),
            ("*", Some(Gzip)),
            ("*, gzip;q=0.000", None),
            ("gzip;q=0.5, identity", None),
            ("gzip;q=NaN", None),
            ("br", None),
            ("", None),
        ] {
            assert_eq!(Coding::preferred(accepted), expected, "{accepted}");
        }
    }

    #[test]
    fn a_refused_coding_is_never_chosen_whatever_follows() {
        let words = [
            "gzip", "zstd", "*", ",", ";", "q=", "1", "0", ".", " ", "inf", "-",
        ];
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..2000 {
            let rest: String = (0..8).filter_map(|_| random.choice(words)).collect();
            for coding in [Gzip, Zstd] {
                let accepted = format!("{};q=0,{rest}", coding.name());
                assert_ne!(Coding::preferred(&accepted), Some(coding), "{accepted}");
            }
        }
    }
}
