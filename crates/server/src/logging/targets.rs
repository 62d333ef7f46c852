//! Keeps the log filters of earlier releases working.
//!
//! A filter selects lines by the path of the module that logs them, and modules have moved since filters were first
//! written. A directive that names a former path therefore also applies to the present one.

/// The modules that log and have moved, without the prefix `tidemark_`: the path in earlier releases, then the present path.
///
/// A line also covers the modules below its path. Where two modules were merged, either former path selects the lines of both.
const MOVED: &str = "\
    cells::cluster                              cells::waits
    cells::untold                               cells::outbox
    cli::handles                                server::file_handles
    cli::node                                   server::run
    cli::secrets                                server::secrets
    cli::signal                                 server::signal
    cli::telemetry                              server::telemetry
    cli::tls                                    server::tls
    cli::wan                                    cli::commands::wan
    client::survey                              client::discovery
    client::transaction                         client::hrana
    engine::backfill                            engine::owner::copier
    engine::copier                              engine::owner::copier
    engine::file_assembly                       engine::images::file_assembly
    engine::hash_file                           engine::files::hash_file
    engine::known_hashes                        engine::state::known_hashes
    engine::overlay                             engine::owner::overlay
    engine::owner::opening                      engine::owner::open
    engine::pool                                host::thread_pool
    engine::probe                               engine::read::reader_wal
    engine::reader_wal                          engine::read::reader_wal
    engine::rebuild                             engine::images::rebuild
    engine::strand                              host::strand
    gateway::access::trail                      gateway::access::audit_trail
    gateway::apps                               live::apps
    gateway::d1::databases                      d1::databases
    gateway::d1::transfer                       d1::transfer
    gateway::forward                            router::forwarder
    gateway::forward::reach                     router::forwarder::unreachable
    gateway::guard                              router::http::crc
    gateway::handover                           router::outcome
    gateway::hrana::dump                        hrana::dump
    gateway::http::crc                          router::http::crc
    gateway::primary                            d1::databases
    gateway::route::forwarder                   router::forwarder
    gateway::route::outcome                     router::outcome
    gateway::transit::spool                     gateway::transfer::spool
    host::pool                                  host::thread_pool
    net::files                                  net::file_watch
    primary::append_socket                      consensus::rpc::append_socket
    primary::archive                            history::archive
    primary::archive::begin                     history::archive::base_image
    primary::archive::keeper                    history::archive::writer
    primary::archive::proof                     history::archive::restore_test
    primary::archive::reach                     history::archive::coverage
    primary::cell                               primary::databases::error
    primary::cell                               primary::voter
    primary::cell::catalogue                    primary::databases::removal
    primary::cell::catalogue                    primary::leader
    primary::certified                          net::node_certificates
    primary::consensus::completion              consensus::proposal::outcome
    primary::consensus::failure                 consensus::failure
    primary::consensus::handle                  consensus::lifecycle
    primary::consensus::leadership              consensus::leadership
    primary::consensus::log::opening            consensus::log::open
    primary::consensus::log::tail               consensus::log::tail
    primary::consensus::log_store::flushing     consensus::log::store::group_commit
    primary::consensus::members                 consensus::membership
    primary::consensus::parts                   consensus::entry::reassembly
    primary::consensus::parts::gathering        consensus::entry::interleaved_reassembly
    primary::consensus::proposing               consensus::proposal
    primary::consensus::snapshot                consensus::state_machine::snapshot_receiver
    primary::consensus::spreading               consensus::proposal::interleave
    primary::consensus::state_machine           consensus::state_machine::adapter
    primary::history::past_states::origins      primary::compat::origins
    primary::install                            primary::databases::install
    primary::install                            primary::databases::removal
    primary::install::old_pages                 primary::databases::install::fetch
    primary::install::repair                    primary::databases::repair
    primary::leader::branch::fill               primary::compat::fill
    primary::machine                            primary::state_machine
    primary::members::admit                     primary::membership::changes
    primary::members::bootstrap                 primary::membership::bootstrap
    primary::members::join                      primary::membership::join
    primary::members::retire                    primary::membership::shutdown
    primary::node::branch::content              primary::history::past_states::copies
    primary::node::branch::filling              primary::compat::fill
    primary::node::branch::members              primary::compat::origins
    primary::node::embedded                     primary::leader::embedded
    primary::node::history                      primary::history::past_states
    primary::node::history                      primary::leader::restore
    primary::node::leading                      primary::leader
    primary::node::making                       primary::leader::create
    primary::node::sessions                     primary::voter::follower_copy
    primary::offsite::copier                    history::backup::uploader
    primary::offsite::proof                     history::backup::restore_test
    primary::pipeline::writer::standing         primary::pipeline::interactive::write_lock
    primary::routes                             consensus::rpc::server
    primary::ship::session                      replication::ship::replica_stream
    primary::transport                          consensus::rpc::http_transport
    replica::applier                            replica::copy::applier
    replica::audit                              replication::scrub
    replica::follow                             replica::stream_client
    replica::follow::dial                       replica::stream_client::handshake";

fn moved() -> impl Iterator<Item = (String, String)> {
    let pairs = MOVED.lines().filter_map(|line| line.trim().split_once(' '));
    pairs.map(|(former, present)| {
        (
            format!("tidemark_{former}"),
            format!("tidemark_{}", present.trim()),
        )
    })
}

/// Returns `filter` with a directive added for each moved module that one of its directives selected.
///
/// The later of two directives for one target wins. So the added ones are ordered from general to specific, and the user's own come last.
pub(super) fn with_moved_modules(filter: &str) -> String {
    let directives = filter.split(',').map(|directive| {
        let end = directive.find(['[', '=']).unwrap_or(directive.len());
        let (target, rest) = directive.split_at(end);
        // Targets match by prefix, so add `::` to keep `tidemark_replica` from matching `tidemark_replication`.
        match target {
            "tidemark_replica" => ("tidemark_replica::", rest),
            _ => (target, rest),
        }
    });
    let mut by_length: Vec<_> = directives.clone().collect();
    by_length.sort_by_key(|(target, _)| target.len());
    let mut all = Vec::new();
    for (target, rest) in by_length {
        for (former, present) in moved() {
            if let Some(below) = target.strip_prefix(&former) {
                all.push(format!("{present}{below}{rest}"));
            } else if former.starts_with(target) && !present.starts_with(target) {
                all.push(format!("{present}{rest}"));
            }
        }
    }
    all.extend(directives.map(|(target, rest)| format!("{target}{rest}")));
    all.join(",")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.

    use std::path::Path;

    use super::*;

    /// A module that moves again must be updated in `MOVED` too.
    #[test]
    fn every_present_module_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        assert_eq!(moved().count(), MOVED.lines().count());
        for (_, present) in moved() {
            let path = present
                .trim_start_matches("tidemark_")
                .replacen("::", "/src/", 1)
                .replace("::", "/");
            let files = [root.join(&path), root.join("crates").join(&path)];
            let exists = |file: &Path| file.is_dir() || file.with_extension("rs").is_file();
            assert!(files.iter().any(|file| exists(file)), "{present}");
        }
    }
}
