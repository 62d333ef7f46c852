//! Keeps the log filters of earlier releases working.
//!
//! A filter selects lines by the path of the module that logs them, and modules have moved since filters were first
//! written. A directive that names a former path therefore also applies to the present one.

/// Modules that log and have moved: the path in the releases 0.1.0 and 0.2.0, and the present path.
const MOVED: &[(&str, &str)] = &[
    ("tidemark_cli::handles", "tidemark_server::file_handles"),
    ("tidemark_cli::node", "tidemark_server::run"),
    ("tidemark_cli::secrets", "tidemark_server::secrets"),
    ("tidemark_cli::signal", "tidemark_server::signal"),
    ("tidemark_cli::telemetry", "tidemark_server::telemetry"),
    ("tidemark_cli::tls", "tidemark_server::tls"),
    ("tidemark_cli::wan", "tidemark_cli::commands::wan"),
    ("tidemark_client::survey", "tidemark_client::discovery"),
    ("tidemark_engine::pool", "tidemark_host::pool"),
    ("tidemark_engine::strand", "tidemark_host::strand"),
];

/// Returns `filter` with a directive added for each moved module that one of its directives selected.
///
/// Of two directives for one target the later counts. So the added ones are ordered from general to specific, and the
/// user's own come last.
pub(super) fn with_moved_modules(filter: &str) -> String {
    let directives = filter.split(',').map(|directive| {
        let end = directive.find(['[', '=']).unwrap_or(directive.len());
        let (target, rest) = directive.split_at(end);
        // A target matches by its first characters, and this one must not match `tidemark_replication`.
        match target {
            "tidemark_replica" => ("tidemark_replica::", rest),
            _ => (target, rest),
        }
    });
    let mut by_length: Vec<_> = directives.clone().collect();
    by_length.sort_by_key(|(target, _)| target.len());
    let mut all = Vec::new();
    for (target, rest) in by_length {
        for (former, present) in MOVED {
            if let Some(below) = target.strip_prefix(former) {
                all.push(format!("{present}{below}{rest}"));
            } else if former.starts_with(target) && !present.starts_with(target) {
                all.push(format!("{present}{rest}"));
            }
        }
    }
    all.extend(directives.map(|(target, rest)| format!("{target}{rest}")));
    all.join(",")
}
