//! `tidemark cluster` creates the keys, certificates and configuration of a secure cluster. It needs no running node.

mod authority;
mod folder;
mod monitoring;
mod site;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::bail;
use tidemark_server::config::credentials::{BACKUP_KEY, CERTIFICATE, DATA_KEY};
use tidemark_server::config::{REGION_DEFAULT, list_item};

use self::authority::VALIDITY_MAX;
use self::folder::{CONFIGURATION, ExistingNode, Folder, HOME, MONITORING, NODES, Node, Peers};
use self::site::Site;
use crate::terminal;

/// What to make.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Make the keys, the certificates, the first token, each node's configuration and Prometheus's files for a new cluster with TLS
    Init {
        #[command(flatten)]
        nodes: NodesArgs,
        /// Where the voters keep an encrypted backup: `s3://BUCKET/PREFIX` or `file:///FOLDER` [default: no backup]
        #[arg(long, value_name = "URL", value_parser = backup_url)]
        backup: Option<String>,
        /// Give each node a key of its own that encrypts its data directory, also the nodes that are added later
        #[arg(long)]
        encrypt: bool,
    },
    /// Make the same for nodes that the cluster gets later
    Add {
        /// The voters begin a further cell, and the replicas follow it [default: they belong to the first cell]
        #[arg(long)]
        new_cell: bool,
        #[command(flatten)]
        nodes: NodesArgs,
    },
    /// Make new certificates for all nodes, in the place of the former
    Renew(FolderArgs),
}

#[derive(clap::Args, Debug)]
struct NodesArgs {
    /// Node that votes in the cell which takes the writes: its region, and the name or address by which others reach it.
    /// A cell begins with 1, 3 or 5 (repeat it, or separate by commas)
    #[arg(long, value_name = "REGION=HOST[:PORT]", value_delimiter = ',', value_parser = list_item::<Site>)]
    primary: Vec<Site>,

    /// The same for a node with read-only copies
    #[arg(long, value_name = "REGION=HOST[:PORT]", value_delimiter = ',', value_parser = list_item::<Site>)]
    replica: Vec<Site>,

    #[command(flatten)]
    folder: FolderArgs,
}

#[derive(clap::Args, Debug)]
struct FolderArgs {
    /// Folder with the cluster's keys
    #[arg(long, value_name = "DIR", default_value = "cluster")]
    dir: PathBuf,

    /// Further name or address by which clients reach the nodes, such as that of a balancer: certificates that are made from
    /// now on are for it as well (repeat it, or separate by commas)
    #[arg(long = "name", value_name = "HOST", value_delimiter = ',', value_parser = host)]
    names: Vec<String>,

    /// How long the new certificates are valid; 20 years at most
    #[arg(long, value_name = "TIME", default_value = "1year", value_parser = validity)]
    valid: Duration,
}

fn validity(text: &str) -> Result<Duration, String> {
    let valid = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if valid.is_zero() || valid > VALIDITY_MAX {
        return Err("want more than nothing, and 20 years at most".to_owned());
    }
    Ok(valid)
}

fn backup_url(text: &str) -> Result<String, String> {
    tidemark_server::config::check_backup_url(text).map(|()| text.to_owned())
}

/// Parses a host name or an IP address without a port.
fn host(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.parse::<IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    let site: Result<Site, _> = format!("{REGION_DEFAULT}={text}").parse();
    match site {
        Ok(site) if site.host() == text => Ok(text.to_owned()),
        _ => Err("want a name or an address, such as db.example, without a port".to_owned()),
    }
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let output = match &args.command {
        Command::Init {
            nodes,
            backup,
            encrypt,
        } => init(nodes, backup.as_deref(), *encrypt)?,
        Command::Add { new_cell, nodes } => add(nodes, *new_cell)?,
        Command::Renew(args) => renew(args)?,
    };
    terminal::stdout().write_all(output.as_bytes())?;
    Ok(())
}

fn init(args: &NodesArgs, backup: Option<&str>, encrypts: bool) -> anyhow::Result<String> {
    let (primary, replica) = (&args.primary, &args.replica);
    let FolderArgs { dir, names, valid } = &args.folder;
    let nodes = new_cell(args, 1, None)?;
    Folder::create(dir, &nodes, names, backup, encrypts, *valid)?;

    let shown = dir.display();
    let mut output = format!(
        "'{shown}' has the keys of the whole cluster: keep a copy, and keep it off the nodes. Each gets its own folder of it:\n\n"
    );
    output += &install_commands(dir, primary, replica);
    let _ = match backup {
        Some(store) => writeln!(
            output,
            "\nThe voters back up to {store}. Without {shown}/{BACKUP_KEY}, nobody can read that backup."
        ),
        None => writeln!(
            output,
            "\nThe cluster has no backup: --backup URL sets one up."
        ),
    };
    if encrypts {
        let _ = writeln!(
            output,
            "Each node's {DATA_KEY} encrypts its data directory. That protects the data only if the key is on another disk."
        );
    }
    let _ = writeln!(
        output,
        "The folder {shown}/{MONITORING} is for Prometheus, and holds no secret."
    );
    output += "In new databases, a read without a bookmark sees every acknowledged write. It takes a round trip to the leader, and \
               fails without one. To let replicas answer it, create the database with --reads global.\n";
    let url = primary[0].url();
    let _ = write!(
        output,
        "\nThe first token opens everything; make others for less.\n\n\
         tidemark voters status --url {url} --tls-ca {shown}/authorities.pem --token-file {shown}/administrator.token\n\
         tidemark token create --key {shown}/token-key.pem --read '*'\n"
    );
    Ok(output)
}

/// Returns the nodes with which a cell begins.
fn new_cell(
    args: &NodesArgs,
    first_id: u64,
    home: Option<&str>,
) -> anyhow::Result<Vec<(Site, Node)>> {
    let (primary, replica) = (&args.primary, &args.replica);
    if !matches!(primary.len(), 1 | 3 | 5) {
        let got = primary.len();
        bail!("--primary: {got} nodes are named, and a cell begins with 1, 3 or 5");
    }
    check_names(primary.iter().chain(replica))?;
    let urls: Vec<_> = primary.iter().map(Site::url).collect();
    let ids = (first_id..).take(urls.len()).map(|id| format!("{id:x}"));
    let ids: Vec<_> = ids.collect();
    let voter = ids.iter().zip(&urls);
    let voter: Vec<_> = voter.map(|(id, url)| format!("{id}={url}")).collect();
    let voters = primary.iter().zip(ids).map(|(site, node_id)| {
        let (voter, home) = (voter.clone(), home.map(str::to_owned));
        (
            site,
            Peers::Voters {
                node_id,
                voter,
                home,
            },
        )
    });
    let upstream = Peers::Upstream { upstream: urls };
    let replicas = replica.iter().map(|site| (site, upstream.clone()));
    let nodes = voters.chain(replicas);
    Ok(nodes
        .map(|(site, peers)| (site.clone(), Node::new(site, peers)))
        .collect())
}

fn add(args: &NodesArgs, is_new_cell: bool) -> anyhow::Result<String> {
    let (primary, replica) = (&args.primary, &args.replica);
    let FolderArgs { dir, names, valid } = &args.folder;
    if primary.is_empty() && replica.is_empty() {
        bail!("no node is named: use --primary or --replica");
    }
    let mut folder = Folder::open(dir)?;
    let made = folder.nodes()?;
    let known = made.iter().map(|node| &node.site);
    check_names(known.chain(primary).chain(replica))?;
    let voters = made
        .iter()
        .filter(|node| node.cell.as_deref() == Some(HOME));
    let upstream: Vec<_> = voters.map(|node| node.site.url()).collect();
    let Some(first) = upstream.first() else {
        bail!(
            "'{}' has no voter that a node could join or follow",
            dir.display()
        );
    };
    folder.add_names(names)?;
    if is_new_cell {
        // Pick random node ids: an id must never be reused, and the folder does not record all past ones.
        let first_id = fastrand::u64(1 << 20..1 << 28) << 4 | 1;
        for (site, node) in new_cell(args, first_id, Some(first))? {
            folder.add(&site, &node, *valid)?;
        }
        folder.write_monitoring()?;
        return Ok(install_commands(dir, primary, replica));
    }
    for site in primary {
        let join = first.clone();
        folder.add(site, &Node::new(site, Peers::Cell { join }), *valid)?;
    }
    for site in replica {
        let upstream = upstream.clone();
        folder.add(site, &Node::new(site, Peers::Upstream { upstream }), *valid)?;
    }
    folder.write_monitoring()?;
    let advice = match primary.is_empty() {
        true => "",
        false => {
            "If a new voter is to take the place of an old one, add --replace with the old one's id to its command.\n\n"
        }
    };
    Ok(advice.to_owned() + &install_commands(dir, primary, replica))
}

fn renew(args: &FolderArgs) -> anyhow::Result<String> {
    let FolderArgs { dir, names, valid } = args;
    let mut folder = Folder::open(dir)?;
    folder.add_names(names)?;
    let mut output =
        "Nodes take the new certificates without a restart, once they are there:\n\n".to_owned();
    for node in folder.nodes()? {
        folder.renew(&node, *valid)?;
        let ExistingNode { folder, site, .. } = &node;
        let (folder, host, name) = (folder.display(), scp_host(site), site.name());
        let _ = writeln!(output, "scp {folder}/{CERTIFICATE} {host}:{name}/");
    }
    Ok(output)
}

/// Fails if two nodes would have the same folder, and so the same address.
fn check_names<'p>(sites: impl Iterator<Item = &'p Site>) -> anyhow::Result<()> {
    let mut names = BTreeSet::new();
    for site in sites {
        if !names.insert(site.name()) {
            bail!("there are two nodes at {}", site.url());
        }
    }
    Ok(())
}

/// Returns the shell commands that copy each node's folder to its host and start the node. They are safe to repeat.
fn install_commands(dir: &Path, primary: &[Site], replica: &[Site]) -> String {
    let primary = primary.iter().map(|site| ("primary", site));
    let replica = replica.iter().map(|site| ("replica", site));
    let mut output = String::new();
    for (role, site) in primary.chain(replica) {
        let (host, name) = (scp_host(site), site.name());
        let folder = dir.join(NODES).join(&name);
        let folder = folder.display();
        let _ = writeln!(
            output,
            "scp -r {folder} {host}:\n    tidemark {role} --config {name}/{CONFIGURATION}    # there"
        );
    }
    output
}

/// Returns the host in the form that scp takes.
fn scp_host(site: &Site) -> String {
    let host = site.host();
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

#[cfg(test)]
mod tests;
