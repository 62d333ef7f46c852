//! A service that is rate-limited per API key. Run one instance in each region, next to that region's node.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use axum::routing::get;
use axum::{Router, middleware};
use clap::Parser;
use rate_limiter::Limiter;
use tidemark_client::Client;
use tokio::net::TcpListener;

/// The name of the shared database, or the name prefix of the per-key databases.
const NAME: &str = "rate-limits";

/// A service that answers each API key at most so often, in all regions together
#[derive(Parser)]
struct Args {
    /// A node in the region of this service; the nearest is asked
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8787")]
    node: String,
    /// Token of the cluster, if it wants one
    #[arg(long, env = "RATE_LIMITER_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Requests of one key
    #[arg(long, default_value = "100")]
    requests: u32,
    /// In any so many seconds
    #[arg(long, default_value = "60")]
    seconds: u64,
    /// Keep all keys in one database, instead of each in its own near its user
    #[arg(long)]
    one_database: bool,
    /// Where to listen
    #[arg(long, default_value = "127.0.0.1:3001")]
    listen: SocketAddr,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let mut builder = Client::builder(&args.node).nearest();
    if let Some(token) = args.token {
        builder = builder.token(token);
    }
    let client = builder.build()?;
    let nodes = client.look_around().await;
    let window = Duration::from_secs(args.seconds);
    let limiter = if args.one_database {
        Limiter::open(&client, NAME, args.requests, window)
            .await
            .with_context(|| format!("open the limiter's database at {}", args.node))?
    } else {
        let given = nodes
            .into_iter()
            .find(|node| node.url == args.node.trim_end_matches('/'));
        let region = given.and_then(|node| node.region);
        let region = region.with_context(|| format!("no node is ready at {}", args.node))?;
        Limiter::per_key(&client, NAME, &region, args.requests, window)
    };

    let router = Router::new()
        .route("/", get(async || "served\n"))
        .layer(middleware::from_fn_with_state(limiter, rate_limiter::limit));
    let listener = TcpListener::bind(args.listen).await.context("listen")?;
    eprintln!(
        "curl -i -H 'x-api-key: me' http://{}",
        listener.local_addr()?
    );
    axum::serve(listener, router).await?;
    Ok(())
}
