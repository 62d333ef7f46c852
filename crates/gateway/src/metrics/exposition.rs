//! Converts metrics to Prometheus' text format 0.0.4, for collectors that do not read OpenMetrics.
//!
//! In that format, a counter's `# HELP` and `# TYPE` lines include the `_total` suffix, and there is no `# UNIT` or `# EOF`.

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;

use crate::http::header;

/// The content type of [`plain`].
pub(crate) const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether the client accepts plain text and does not name OpenMetrics.
pub(crate) fn is_plain_wanted(headers: &HeaderMap) -> bool {
    let mut plain = false;
    for range in header::list(headers, ACCEPT) {
        match range.split(';').next().unwrap_or_default().trim() {
            "application/openmetrics-text" => return false,
            "text/plain" => plain = true,
            _ => {}
        }
    }
    plain
}

/// Converts OpenMetrics text to Prometheus' text format.
pub(crate) fn plain(openmetrics: &str) -> String {
    let mut out = String::with_capacity(openmetrics.len());
    // Hold back each HELP line until the TYPE line, since the type determines the name's suffix.
    let mut help = None;
    for line in openmetrics.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ');
        } else if let Some((family, kind)) = line
            .strip_prefix("# TYPE ")
            .and_then(|rest| rest.split_once(' '))
        {
            let (suffix, kind) = match kind {
                "counter" => ("_total", "counter"),
                "info" => ("_info", "gauge"),
                "unknown" => ("", "untyped"),
                kind => ("", kind),
            };
            if let Some((_, text)) = help.take().filter(|(of, _)| *of == family) {
                out.push_str(&format!("# HELP {family}{suffix} {text}\n"));
            }
            out.push_str(&format!("# TYPE {family}{suffix} {kind}\n"));
        } else if !line.starts_with("# ") {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

/// Keeps one family of an OpenMetrics text. A trailing `*` matches any rest of the name.
pub(crate) fn filter_family(openmetrics: &str, family: &str) -> String {
    let matches = |name: &str| {
        family
            .strip_suffix('*')
            .map_or(name == family, |front| name.starts_with(front))
    };
    let mut out = String::new();
    let mut is_wanted = false;
    for line in openmetrics.lines() {
        // `# HELP NAME …` and the like begin each family.
        if let Some(rest) = line.strip_prefix("# ") {
            is_wanted = rest == "EOF" || rest.split(' ').nth(1).is_some_and(matches);
        }
        if is_wanted {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_family_is_shown_alone() {
        let all = "# HELP a One.\n# TYPE a counter\na_total 1\n# HELP a_b Two.\n# TYPE a_b gauge\na_b{x=\"# \"} 2\n# EOF\n";
        assert_eq!(
            filter_family(all, "a"),
            "# HELP a One.\n# TYPE a counter\na_total 1\n# EOF\n"
        );
        assert_eq!(filter_family(all, "a*"), all);
        assert_eq!(filter_family(all, "b"), "# EOF\n");
    }

    #[test]
    fn families_have_the_names_and_types_of_the_older_format() {
        let given = "# HELP requests Requests answered.\n# TYPE requests counter\n\
            requests_total{route=\"# x\"} 7\n# HELP took Time.\n# TYPE took histogram\n# UNIT took seconds\n\
            took_bucket{le=\"+Inf\"} 1\n# HELP build Version.\n# TYPE build info\nbuild_info{v=\"1\"} 1\n# EOF\n";
        let wanted = "# HELP requests_total Requests answered.\n# TYPE requests_total counter\n\
            requests_total{route=\"# x\"} 7\n# HELP took Time.\n# TYPE took histogram\n\
            took_bucket{le=\"+Inf\"} 1\n# HELP build_info Version.\n# TYPE build_info gauge\nbuild_info{v=\"1\"} 1\n";
        assert_eq!(plain(given), wanted);
    }
}
