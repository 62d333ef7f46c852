//! Single requests to stores that lack features, stall or fail.

use super::*;

#[tokio::test]
async fn store_without_conditions_has_nothing_replaced() {
    let store = faulty(&Arc::new(InMemory::new()), Fault::LacksConditions);
    store.check([1; 16]).await.unwrap();
    for _ in 0..2 {
        store.create("x", "one".into()).await.unwrap();
    }
    let taken = store.create("x", "two".into()).await;
    assert!(
        matches!(taken, Err(BackupError::Conflict { .. })),
        "{taken:?}"
    );
    assert_eq!(store.get("x").await.unwrap(), "one");
}

/// One request that the store never answers must not stop the backup.
#[tokio::test(start_paused = true)]
async fn store_that_stalls_is_given_up_on_and_asked_again() {
    let memory = Arc::new(InMemory::new());
    let stalls = faulty(&memory, Fault::Kills(0.into(), CancellationToken::new()));
    let silent = stalls.create("x", "one".into()).await;
    assert!(
        matches!(silent, Err(BackupError::Timeout { .. })),
        "{silent:?}"
    );
    stalls.create("x", "one".into()).await.unwrap();
}

#[tokio::test]
async fn store_that_replaces_objects_is_refused_at_the_start() {
    let memory = Arc::new(InMemory::new());
    let refused = faulty(&memory, Fault::Overwrites).admit([1; 16]).await;
    assert!(
        matches!(refused, Err(BackupError::Overwrites { .. })),
        "{refused:?}"
    );
    let good = BackupStore::of(memory, Path::default());
    good.check([2; 16]).await.unwrap();
    good.create("x", "one".into()).await.unwrap();
    good.create("x", "one".into()).await.unwrap();
    let taken = good.create("x", "two".into()).await;
    assert!(
        matches!(taken, Err(BackupError::Conflict { .. })),
        "{taken:?}"
    );
}

/// S3 answers a HEAD request without the document that names the error.
#[tokio::test]
async fn missing_object_in_a_bucket_is_no_refusal() {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let variables = [
        ("AWS_ACCESS_KEY_ID", "mock"),
        ("AWS_SECRET_ACCESS_KEY", "mock"),
        ("AWS_ENDPOINT_URL", &endpoint),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let store =
        BackupStore::locate(Folder::new("s3://bucket/a"), &variables.into(), None, None).unwrap();
    tokio::spawn(async move {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        while lines
            .next_line()
            .await
            .unwrap()
            .is_some_and(|it| !it.is_empty())
        {}
        let answer = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
        lines.get_mut().write_all(answer).await.unwrap();
    });
    assert!(!store.has("complete").await.unwrap());
}

#[test]
fn invalid_url_is_refused_and_named() {
    for (url, why) in [
        ("ftp://x/y", "neither file:/// nor s3://"),
        ("file://x/y", "file:///srv/tidemark"),
        ("s3:///y", "no bucket"),
    ] {
        let refused = BackupStore::open(Folder::new(url), [], None, None)
            .unwrap_err()
            .to_string();
        assert!(refused.contains(url) && refused.contains(why), "{refused}");
    }
    assert!(!BackupStore::is_url(Folder::new("/mnt/archive")));
}

#[test]
fn backup_is_named_by_its_url() {
    let folder = TempDir::new().unwrap();
    let url = format!("file://{}/", folder.path().display());
    let store = BackupStore::open(Folder::new(&url), [], None, None).unwrap();
    assert_eq!(store.within("one").to_string(), format!("{url}one"));
}

#[test]
fn failure_of_the_store_names_its_innermost_cause() {
    let hides_its_cause = BackupError::Io {
        doing: "reach",
        path: "store".into(),
        source: std::io::ErrorKind::ConnectionRefused.into(),
    };
    let failure = BackupError::Store {
        doing: "list",
        name: String::new(),
        because: object_store::Error::Generic {
            store: "S3",
            source: Box::new(hides_its_cause),
        },
    };
    let text = failure.to_string();
    assert!(
        text.ends_with("error: cannot reach store: connection refused"),
        "{text}"
    );
}

/// A restore can take hours, and must not fail because one object is slow to arrive.
#[tokio::test(start_paused = true)]
async fn objects_come_from_a_shaky_store_and_over_a_slow_link() {
    let memory = Arc::new(InMemory::new());
    let sound = sound(&memory, None);
    sound.create("one", "content".into()).await.unwrap();
    let eight_from = async |fault| {
        let objects = ObjectReader::new(faulty(&memory, fault));
        try_join_all([(); 8].map(|()| objects.get("one"))).await
    };
    let shaky = Fault::Shaky(Mutex::new(fastrand::Rng::with_seed(1)));
    for fault in [shaky, Fault::Slow((REQUEST_TIMEOUT * 2 / 3).into())] {
        assert_eq!(eight_from(fault).await.unwrap(), ["content"; 8]);
    }
    let never = eight_from(Fault::Slow((REQUEST_TIMEOUT * 2).into())).await;
    assert!(
        matches!(never, Err(BackupError::Timeout { .. })),
        "{never:?}"
    );

    let (store, requests) = counted(&memory, Fault::None);
    ObjectReader::new(store).get("missing").await.unwrap_err();
    assert_eq!(requests.load(Ordering::Relaxed), 1);
}
