//! `tidemark primary` and `tidemark replica`: runs a node until a signal stops it.

use std::path::PathBuf;

use tidemark_protocol::node::Role;
use tidemark_server::config::{Config, Settings};
use tidemark_server::{DataDirectory, Telemetry, logging};

/// The log filter, unless the user gives one.
const LOG_DEFAULT: &str = "info";

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Configuration file; flags and environment variables win over it
    #[arg(long, env = "TIDEMARK_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

pub(crate) async fn run(role: Role, Args { config, settings }: Args) -> anyhow::Result<()> {
    let mut config = Config::load(config.as_deref(), settings, role)?;
    config.converter = super::convert::program();
    let listener = tidemark_server::bind(config.listen).await?;
    let directory = DataDirectory::open(role, &config)?;
    // Telemetry starts after the data directory is open, because spans carry the node's identity.
    let telemetry = Telemetry::open(&config, directory.identity())?;
    let (filter, format) = (config.log.as_deref(), config.log_format);
    let _logging = logging::start(filter, format, LOG_DEFAULT, telemetry.as_ref())?;
    let stop = tidemark_server::stop_token()?;
    tidemark_server::survive_hangups()?;
    let served = tidemark_server::run_in(directory, config, listener, stop).await;
    if let Some(telemetry) = telemetry {
        telemetry.close().await;
    }
    served
}
