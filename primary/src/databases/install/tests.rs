//! What may be deleted while a peer's state is installed, and what must not be.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use prometheus_client::registry::Registry;
use tidemark_consensus::{LogIndex, Manifest};
use tidemark_engine::{ImageReceiver, Options, Prepared, Rebuild};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, Seq};

use super::body::sample_bodies;
use super::serve::DELETED;
use super::{Fetch, InstallError, Installer};
use crate::databases::Databases;
use crate::databases::error::DatabasesError;
use crate::metrics::Metrics;
use crate::pipeline::PipelineContext;
use crate::testing::{DEADLINE, Fixed, Gate, test_config, test_environment};

const DATABASE: LocalId = LocalId::from_bytes([7; 16]);
const OTHER: LocalId = LocalId::from_bytes([8; 16]);
const NOWHERE: &str = "http://127.0.0.1:1";

/// The databases of a voter, without the voter.
struct Receiver {
    databases: Arc<Databases>,
    installer: Installer,
    gate: Arc<Gate>,
}

impl Receiver {
    fn new(directory: &DiskPath) -> Self {
        let gate = Gate::new();
        let config = test_config(directory);
        let environment = test_environment(Arc::clone(&gate) as _, Arc::new(Fixed::default()));
        let metrics = Metrics::new(&mut Registry::default());
        let context = PipelineContext::new(&config, environment, metrics);
        let root = directory.join("databases");
        let databases = Databases::new(root, Options::default(), context).unwrap();
        let installer = Installer::new(Arc::clone(&databases), &config);
        Self {
            databases,
            installer,
            gate,
        }
    }

    /// A copy of `database`, ready beside its files, as a peer would have it after `seq` transactions.
    async fn copy(&self, database: LocalId, seq: u64) -> Prepared {
        let empty = self.databases.open(OTHER).await.unwrap();
        let table = empty.requests().await.unwrap();
        let position = at(seq, empty.database().position().unwrap());
        let mut snapshot = empty.database().snapshot().unwrap();
        let page_count = u32::try_from(snapshot.hashes().unwrap().len()).unwrap();
        let directory = self.databases.directory(database);
        let mut rebuild = Rebuild::begin(&directory, database, position, page_count).unwrap();
        let mut bytes = [0; PAGE_SIZE];
        for page in (1..=page_count).map(PageNo) {
            snapshot.page(page, &mut bytes).unwrap();
            rebuild.write(page, &bytes).unwrap();
        }
        table.keep_fetched(&directory).unwrap();
        rebuild.prepare().unwrap()
    }

    /// Installs a copy at `seq`, as an earlier attempt would have left it.
    async fn hold(&self, database: LocalId, seq: u64) -> Position {
        let copy = self.copy(database, seq).await;
        let position = copy.position();
        let reservation = self.databases.reserve(database).unwrap();
        self.databases.replace(reservation, copy).await.unwrap();
        position
    }

    async fn files_are_gone(&self, database: LocalId) {
        let gone = async {
            while self.databases.directory(database).exists() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(DEADLINE, gone).await.unwrap();
    }
}

fn at(seq: u64, like: Position) -> Position {
    Position {
        seq: Seq(seq),
        ..like
    }
}

fn manifest(index: u64, positions: &[(LocalId, Position)]) -> Manifest {
    Manifest {
        index: Some(LogIndex(index)),
        positions: positions.iter().copied().collect(),
    }
}

/// Starts a mock peer that always responds with `status`, and with `named` in a header.
async fn peer(status: StatusCode, named: Option<LocalId>) -> String {
    serve(move || async move {
        let mut response = status.into_response();
        if let Some(database) = named {
            let value = database.to_string().parse().unwrap();
            response.headers_mut().insert(DELETED, value);
        }
        response
    })
    .await
}

/// Starts a mock peer that gives every request to `answer`, and returns its URL.
async fn serve<T: 'static>(answer: impl Handler<T, ()>) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(answer)).await });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn database_of_a_broken_off_try_outlives_an_older_manifest() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    receiver.hold(DATABASE, 3).await;
    let (older, before) = (manifest(800, &[]), manifest(500, &[]));
    let taken = receiver.installer.install(&older, &before, NOWHERE);
    taken.await.unwrap();
    assert!(receiver.databases.get(DATABASE).is_some());
    assert!(!receiver.databases.is_gone(DATABASE));
    assert!(
        receiver.databases.take_installed().is_empty(),
        "an older catalogue lists nothing of it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn database_that_only_the_old_manifest_has_is_removed() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    let position = receiver.hold(DATABASE, 3).await;
    let (newer, before) = (manifest(800, &[]), manifest(500, &[(DATABASE, position)]));
    let taken = receiver.installer.install(&newer, &before, NOWHERE);
    taken.await.unwrap();
    assert!(receiver.databases.get(DATABASE).is_none());
    assert!(receiver.databases.is_gone(DATABASE));
    receiver.files_are_gone(DATABASE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_leaves_a_database_with_many_requests_to_a_fetch_before_it_reads_them() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    let wanted = vec![(LocalId::CATALOGUE, receiver.hold(DATABASE, 3).await)];
    // The peer announces a table of this length, and then sends nothing of it.
    let install = async |length: u64| {
        let mut body = sample_bodies().remove(1);
        body.truncate(body.len() - size_of::<u64>());
        body.extend(length.to_le_bytes());
        let url = serve(move || std::future::ready(body.clone())).await;
        receiver.installer.install_batch(wanted.clone(), &url).await
    };
    assert_eq!(install(2 << 20).await.unwrap(), wanted);
    let small = install(100).await;
    assert!(matches!(small, Err(InstallError::Truncated { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_peer_that_names_the_database_says_that_it_was_deleted() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    for database in [DATABASE, LocalId::CATALOGUE] {
        let held = receiver.hold(database, 3).await;
        let newer = manifest(800, &[(database, at(9, held))]);
        let install = async |status, named| {
            let url = peer(status, named).await;
            let before = manifest(500, &[]);
            receiver.installer.install(&newer, &before, &url).await
        };
        for (status, named) in [
            (StatusCode::NOT_FOUND, None),
            (StatusCode::NOT_FOUND, Some(database)),
            (StatusCode::GONE, None),
            (StatusCode::GONE, Some(OTHER)),
        ] {
            assert!(install(status, named).await.is_err(), "{status} {named:?}");
            assert!(receiver.databases.get(database).is_some());
        }
        let taken = install(StatusCode::GONE, Some(database)).await;
        let is_catalogue = database == LocalId::CATALOGUE;
        assert_eq!(taken.is_ok(), !is_catalogue);
        assert_eq!(receiver.databases.get(database).is_some(), is_catalogue);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn database_deleted_while_it_is_replaced_does_not_come_back() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    let (databases, gate) = (&receiver.databases, &receiver.gate);
    let copy = receiver.copy(DATABASE, 3).await;
    let reservation = databases.reserve(DATABASE).unwrap();
    // The new files are put in place, and not opened yet.
    gate.allow(1);
    let replacing = tokio::spawn({
        let databases = Arc::clone(databases);
        async move { databases.replace(reservation, copy).await }
    });
    gate.wait_for_held_job().await;
    let removed = databases.remove(DATABASE);
    gate.open();
    let replaced = tokio::time::timeout(DEADLINE, replacing).await.unwrap();
    assert!(matches!(
        replaced.unwrap(),
        Err(DatabasesError::Gone { .. })
    ));
    assert!(databases.get(DATABASE).is_none());
    tokio::time::timeout(DEADLINE, removed)
        .await
        .unwrap()
        .unwrap();
    assert!(!databases.directory(DATABASE).exists());
    assert!(
        matches!(
            databases.reserve(DATABASE),
            Err(DatabasesError::Gone { .. })
        ),
        "no other copy comes in"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn log_and_another_try_wait_for_a_replacement_that_its_caller_left() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    let (databases, gate) = (&receiver.databases, &receiver.gate);
    let copy = receiver.copy(DATABASE, 3).await;
    let position = copy.position();
    let reservation = databases.reserve(DATABASE).unwrap();
    gate.allow(0);
    tokio::select! {
        biased;
        _ = databases.replace(reservation, copy) => panic!("it has no threads to run on"),
        () = gate.wait_for_held_job() => {}
    }
    assert!(matches!(
        databases.reserve(DATABASE),
        Err(DatabasesError::Replacing { .. })
    ));
    assert!(matches!(
        databases.open(DATABASE).await,
        Err(DatabasesError::Replacing { .. })
    ));
    let opened = async { tokio::join!(databases.open_current(DATABASE), async { gate.open() }).0 };
    let handle = tokio::time::timeout(DEADLINE, opened)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(handle.database().position(), Some(position));
    let free = async {
        while databases.reserve(DATABASE).is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(DEADLINE, free).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn notes_of_two_states_are_both_kept_for_the_catalogue() {
    let directory = TempDir::new().unwrap();
    let databases = Receiver::new(directory.path()).databases;
    databases.note_installed(HashSet::from([DATABASE]));
    databases.note_installed(HashSet::from([OTHER]));
    assert_eq!(databases.take_installed(), HashSet::from([DATABASE, OTHER]));
}

/// After a kill, only the log may have the last requests, and an install drops that log.
#[tokio::test(flavor = "multi_thread")]
async fn copy_that_is_ahead_of_the_log_still_needs_the_peers_requests() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    let held = receiver.hold(DATABASE, 3).await;
    let url = peer(StatusCode::SERVICE_UNAVAILABLE, None).await;
    let install = async |logged| {
        let (newer, before) = (
            manifest(800, &[(DATABASE, held)]),
            manifest(500, &[(DATABASE, logged)]),
        );
        receiver.installer.install(&newer, &before, &url).await
    };
    let asked = install(at(2, held)).await;
    assert!(matches!(asked, Err(InstallError::Refused { .. })));
    install(held).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_images_of_closed_databases_are_removed_unless_they_are_being_fetched() {
    let directory = TempDir::new().unwrap();
    let receiver = Receiver::new(directory.path());
    let databases = &receiver.databases;
    let begin_image = |database| {
        std::fs::create_dir_all(databases.directory(database)).unwrap();
        let path = ImageReceiver::path_in(&databases.directory(database));
        std::fs::write(&path, [7; PAGE_SIZE]).unwrap();
        path
    };
    let left = begin_image(OTHER);
    databases.recover(&Default::default()).await.unwrap();
    let fetch = Fetch::begin(&receiver.installer, DATABASE, NOWHERE, None);
    let fetch = fetch.await.unwrap();
    let fetched = begin_image(DATABASE);
    databases.discard_images().await;
    assert!(!left.exists() && fetched.exists());
    drop(fetch);
    databases.discard_images().await;
    assert!(!fetched.exists());
}
