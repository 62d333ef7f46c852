//! The backup stays within the limits that R2 and Google Cloud Storage document.

use reqwest::StatusCode;

use super::*;
use crate::backup::object_names::is_batch;
use crate::backup::refusal::Refusal;

fn limited(memory: &Arc<InMemory>) -> BackupStore {
    faulty(memory, Fault::OneWriteASecond(Arc::default()))
}

/// No backup begins before the check has passed, and the check writes one name twice.
#[tokio::test(start_paused = true)]
async fn store_that_allows_one_write_a_second_to_a_name_passes_the_check() {
    limited(&Arc::default()).check([1; 16]).await.unwrap();
}

/// An erasure removes batches that were written a moment ago, and its next attempt would be an hour later.
#[tokio::test(flavor = "multi_thread")]
async fn objects_that_were_just_written_are_removed() {
    let store = limited(&Arc::default());
    store.create("log/new", "content".into()).await.unwrap();
    let left = crate::backup::uploader::removal::remove(&store, vec!["log/new".to_owned()]).await;
    assert_eq!(left.count, 0, "{left:?}");
    let listed = store.list().await.unwrap();
    assert!(!listed.iter().any(|(name, _)| is_batch(name)));
}

/// A marker for each database would limit the first upload to one database a second.
#[tokio::test(flavor = "multi_thread")]
async fn marker_of_a_jurisdiction_is_written_once_for_all_its_databases() {
    let mut of_the_general_store = Vec::new();
    for databases in [1, 3] {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        for _ in 0..databases {
            voter.write(&voter.create(Some("us")).await, TABLE).await;
        }
        let (general, requests) = counted(&Arc::default(), Fault::None);
        let store = BackupStore {
            jurisdictions: [("us".to_owned(), sound(&Arc::default(), None))].into(),
            ..general
        };
        let uploader = Uploader::new(voter.clone(), Arc::clone(&voter.archive), &store);
        uploader.await.unwrap().run_full_pass().await.unwrap();
        of_the_general_store.push(requests.load(Ordering::Relaxed));
    }
    assert_eq!(of_the_general_store[0], of_the_general_store[1]);
}

#[test]
fn broken_upload_is_no_refusal_and_missing_bulk_deletion_names_its_setting() {
    let refusal = |code: &str| {
        let body = format!("<Error><Code>{code}</Code></Error>");
        Refusal::from_response(StatusCode::BAD_REQUEST, &body, false)
    };
    assert!(refusal("ClientDisconnect").is_none());
    let advice = refusal("NotImplemented").unwrap().to_string();
    assert!(advice.contains("AWS_DISABLE_BULK_DELETE"), "{advice}");
}
