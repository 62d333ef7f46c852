//! Writes the files with which Prometheus scrapes a cluster over TLS, and raises its alerts.

use std::io;
use std::path::Path;

use serde_json::json;
use tidemark_server::config::credentials::AUTHORITIES;

use super::folder::ExistingNode;

const ALERTS: &str = include_str!("../../../../deploy/prometheus/alerts.yml");
const CONFIGURATION: &str = "\
# Made by `tidemark cluster`. Paths are relative to this file. `tidemark cluster add` rewrites targets.json, and leaves the rest.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: tidemark
    scheme: https
    tls_config: {ca_file: authorities.pem}
    file_sd_configs: [{files: [targets.json]}]
    # A leader labels the metrics of each replica with that replica's region.
    honor_labels: true
";

/// Lists `nodes` as the targets. The other files are written only if they are missing, because the operator may have edited them.
pub(super) fn write(folder: &Path, authorities: &Path, nodes: &[ExistingNode]) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    let authorities = tidemark_host::credential_text(&std::fs::read(authorities)?);
    for (name, content) in [
        ("prometheus.yml", CONFIGURATION),
        ("alerts.yml", ALERTS),
        (AUTHORITIES, &authorities),
    ] {
        if !folder.join(name).try_exists()? {
            std::fs::write(folder.join(name), content)?;
        }
    }
    let target = |ExistingNode { site, cell, .. }: &ExistingNode| {
        let mut labels = json!({ "cluster": "tidemark", "region": site.region.as_str() });
        if let Some(cell) = cell {
            labels["cell"] = json!(cell);
        }
        json!({ "targets": [site.address.to_string()], "labels": labels })
    };
    let targets = serde_json::Value::from_iter(nodes.iter().map(target));
    std::fs::write(folder.join("targets.json"), format!("{targets:#}\n"))
}
