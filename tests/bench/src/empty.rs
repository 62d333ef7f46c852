//! The baseline HTTP handler: it parses nothing, and returns fixed bytes.

use std::io::Read;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{any, post};
use tokio::net::TcpListener;

use crate::append::Segment;

/// About as long as the answer to a point read.
pub(crate) const ANSWER: &str = concat!(
    r#"{"result":[{"results":[{"id":4242,"value":123456}],"success":true,"meta":{"served_by":"#,
    r#""tidemark","served_by_region":"ENAM","served_by_primary":true,"timings":{"sql_duration_ms":"#,
    r#"0.0123},"duration":0.0123,"changes":0,"last_row_id":0,"changed_db":false,"size_after":4096000,"#,
    r#""rows_read":1,"rows_written":0,"total_attempts":1}}],"success":true,"errors":[],"messages":[]}"#
);

/// Makes the handler write a record and sync it before it answers, on the thread that received the request. No database
/// behind HTTP can do less for a lone writer.
#[derive(clap::Args)]
pub(crate) struct Syncing {
    /// Where the file is.
    #[arg(long)]
    directory: Option<PathBuf>,
    /// The size of a record.
    #[arg(long, default_value_t = 0)]
    bytes: usize,
}

/// Serves the bytes from standard input on a free loopback port, and prints the address.
pub(crate) async fn serve(syncing: Syncing) -> anyhow::Result<()> {
    let mut answer = Vec::new();
    std::io::stdin().read_to_end(&mut answer)?;
    let answer = ([(CONTENT_TYPE, "application/json")], Bytes::from(answer));
    let handler = match syncing.directory {
        None => any(async move |_body: Bytes| answer.clone()),
        Some(directory) => {
            let segment = Arc::new(Mutex::new(Segment::open(&directory)?));
            let record = Bytes::from(vec![0xa5; syncing.bytes]);
            post(async move |_body: Bytes| {
                let mut segment = segment.lock().expect("no request has panicked");
                segment.append(&record).expect("the disk takes it");
                answer.clone()
            })
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    axum::serve(listener, Router::new().fallback(handler)).await?;
    Ok(())
}
