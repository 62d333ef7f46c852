//! Gives the fuzz targets access to this crate's private decoders.
//!
//! Each function but [`serve`] takes the content of a file, and accepts or refuses it. A panic is a bug.

use std::net::SocketAddr;
use std::path::Path;

use tidemark_encryption::{NodeKeys, WrappedKey};
use tidemark_protocol::node::Role;
use tokio_util::sync::CancellationToken;

use crate::config::{self, Config, Secret};
use crate::data_directory::Identity;
use crate::data_directory::encryption::NodeFile;

/// Parses a configuration file, and validates it for both roles.
pub fn configuration(text: &str) {
    let file = Path::new("tidemark.toml");
    match config::parse(file, text) {
        Ok(settings) => {
            let mut config = Config::default();
            settings.apply_to(&mut config);
            for role in [Role::Primary, Role::Replica] {
                if let Err(problems) = config.validate(role) {
                    assert!(!problems.to_string().is_empty());
                }
            }
        }
        Err(error) => assert!(error.to_string().contains("tidemark.toml")),
    }
}

/// Parses `node.toml`, and checks that the result survives being written and read again.
pub fn identity(text: &str) {
    if let Ok(file) = NodeFile::parse(text) {
        assert!(file.identity.len() <= text.len());
    }
    if let Ok(identity) = toml::from_str::<Identity>(text) {
        let written = toml::to_string(&identity).expect("plain fields");
        assert_eq!(toml::from_str(&written), Ok(identity));
    }
}

/// Parses `text` as a token file, as a key file and as a wrapped key.
pub fn secrets(text: &str) {
    let any = || NodeKeys::parse(&"0".repeat(64)).expect("a key");
    let keys = NodeKeys::parse(text).unwrap_or_else(|_| any());
    assert!(keys.unwrap_key(&WrappedKey(text.to_owned())).is_err());
    if let Ok(secrets) = Secret::read(Path::new("tokens"), text) {
        assert!(!secrets.is_empty());
    }
}

/// Starts a primary with its files in `directory`. It serves on a loopback port until the process exits.
pub fn serve(directory: &Path) -> std::io::Result<SocketAddr> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let config = Config {
        data: directory.to_owned(),
        ..Config::default()
    };
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        let served = crate::run(Role::Primary, config, listener, CancellationToken::new());
        let ended = runtime.block_on(served);
        panic!("the node ended: {ended:?}");
    });
    Ok(address)
}
