//! The `--wan` flag, which gives the latency of each dev replica: `WEUR=40ms,APAC=90ms`.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use tidemark_protocol::Region;
use tidemark_server::config::Period;

/// Replicas of a dev cluster and the one-way delay between each and the primary.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Wan(pub(crate) Vec<(Region, Duration)>);

/// The default replicas, with about the delays across the Atlantic and the Pacific.
pub(crate) const WAN_DEFAULT: &str = "WEUR=40ms,APAC=90ms";
/// The maximum number of replicas in a dev cluster: all of them share one process.
const REPLICAS_MAX: usize = 16;

impl FromStr for Wan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut replicas: Vec<(Region, Duration)> = Vec::new();
        for part in text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            let form = || format!("'{part}' is not of the form REGION=DELAY, such as WEUR=40ms");
            let bad = |reason: &dyn Display| format!("'{part}': {reason}");
            let (region, delay) = part.split_once('=').ok_or_else(form)?;
            let region: Region = region.parse().map_err(|error| bad(&error))?;
            let Period(delay) = delay.parse().map_err(|error| bad(&error))?;
            if replicas.iter().any(|(other, _)| *other == region) {
                return Err(format!("region {region} is given twice"));
            }
            replicas.push((region, delay));
        }
        if replicas.len() > REPLICAS_MAX {
            let got = replicas.len();
            return Err(format!(
                "{got} replicas are given, expected at most {REPLICAS_MAX}"
            ));
        }
        Ok(Self(replicas))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_are_read_by_region() {
        let Wan(replicas) = WAN_DEFAULT.parse().expect("the default is well-formed");
        let texts: Vec<_> = replicas
            .iter()
            .map(|(region, delay)| format!("{region} {delay:?}"))
            .collect();
        assert_eq!(texts, ["WEUR 40ms", "APAC 90ms"]);
        assert_eq!("".parse(), Ok(Wan(Vec::new())));
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (text, part) in [
            ("WEUR", "'WEUR' is not of the form"),
            ("WEUR=40", "'WEUR=40': '40' is not a length of time"),
            ("4=40ms", "'4=40ms': '4' is not a region name"),
            ("weur=1ms,WEUR=2ms", "region WEUR is given twice"),
        ] {
            let error = text.parse::<Wan>().expect_err(text).to_string();
            assert!(error.starts_with(part), "{error}");
        }
    }
}
