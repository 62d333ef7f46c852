//! The spool's limits, and when its files are deleted.

use tidemark_host::{Disk, DiskPath, Space};

use super::*;

#[tokio::test]
async fn small_files_count_as_what_they_take() {
    let node = Double::leading();
    let bounds = |config: &mut SpoolConfig| resize(config, |sizes| sizes.spool_bytes = 2 * 4096);
    let world = World::with(node, bounds, |_| {}).await;
    for (file, status) in [(b"1", 200), (b"2", 200), (b"3", 429)] {
        assert_eq!(world.upload(file).await.status.as_u16(), status);
    }
    let bounds = |config: &mut SpoolConfig| resize(config, |sizes| sizes.spool_files = 1);
    let world = World::with(Double::leading(), bounds, |_| {}).await;
    assert_eq!(world.upload(b"1").await.status.as_u16(), 200);
    let message = world.upload(b"2").await.failure(429, 7500, "overloaded");
    assert!(message.starts_with("1 files are in transit"), "{message}");
}

#[tokio::test]
async fn file_over_a_bound_is_refused_with_both_values() {
    let node = Double::leading();
    let bounds = |config: &mut SpoolConfig| {
        config.import_bytes_max = 12_000;
        resize(config, |sizes| sizes.spool_bytes = 10_900 + 4096);
    };
    let world = World::with(node, bounds, |_| {}).await;
    let put = world.upload(&[b' '; 12_001]).await;
    let message = put.failure(413, 7907, "too_large");
    assert!(message.contains("12001 bytes"), "{message}");
    assert!(message.contains("12000 bytes"), "{message}");

    assert_eq!(world.upload(&[b' '; 10_900]).await.status.as_u16(), 200);
    let put = world.upload(&[b' '; 5000]).await;
    let message = put.failure(429, 7500, "overloaded");
    assert!(message.contains("14996 bytes already"), "{message}");
    assert!(message.contains("limit is 14996 bytes"), "{message}");
    assert!(put.header("retry-after").is_some());
    world.has_files(1).await;
    assert_eq!(world.upload(&[b' '; 60]).await.status.as_u16(), 200);
}

#[tokio::test]
async fn last_of_the_disk_is_left_to_the_log() {
    let node = Double::leading();
    let bounds = |config: &mut SpoolConfig| config.free_bytes_min = u64::MAX / 2;
    let world = World::with(node, bounds, |_| {}).await;
    let put = world.upload(SQL.as_bytes()).await;
    let message = put.failure(429, 7500, "overloaded");
    assert!(message.contains("are kept for its log"), "{message}");
    world.has_files(0).await;
}

/// A disk with 5 MiB free.
#[derive(Debug)]
struct NearlyFull;

impl Disk for NearlyFull {
    fn space(&self, _: &std::path::Path) -> std::io::Result<Space> {
        let (free, reserved, all) = (5 << 20, 0, 1 << 30);
        Ok(Space {
            free,
            reserved,
            all,
        })
    }
}

#[tokio::test]
async fn files_that_take_more_than_they_leave_admit_no_further_one_and_go_after_a_minute() {
    let bounds = |config: &mut SpoolConfig| {
        config.free_bytes_min = 0;
        config.directory = DiskPath::new(Arc::new(NearlyFull), config.directory.to_path_buf());
    };
    let world = World::with(Double::leading(), bounds, |_| {}).await;
    let large = world.upload(&vec![b' '; 10 << 20]).await;
    assert!(
        large
            .failure(429, 7500, "overloaded")
            .contains("a smaller file")
    );
    world.has_files(0).await;
    assert_eq!(
        world.upload(&vec![b' '; 6 << 20]).await.status.as_u16(),
        200
    );
    let message = world.upload(b"1").await.failure(429, 7500, "overloaded");
    assert!(message.contains("leave its databases only"), "{message}");
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(61)).await;
    tokio::time::resume();
    world.has_files(0).await;
    assert_eq!(world.upload(b"1").await.status.as_u16(), 200);
}

#[tokio::test]
async fn what_an_earlier_process_left_is_emptied() {
    let directory = TempDir::new().unwrap();
    let others = ["precious.sql", ".sql", "7.db"];
    for name in ["7.sql", "18.sql"].iter().chain(&others) {
        std::fs::write(directory.path().join(name), "x").unwrap();
    }
    Spool::open(SpoolConfig::new(directory.path().to_owned())).unwrap();
    for name in others {
        assert!(directory.path().join(name).exists(), "{name}");
    }
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 3);
}

#[tokio::test]
async fn files_leave_when_their_hour_is_over() {
    let node = Double::leading();
    let bounds = |config: &mut SpoolConfig| config.age_max = Duration::from_millis(300);
    let world = World::with(node, bounds, |_| {}).await;
    let invited = world.init(SQL.as_bytes()).await;
    let url = invited["upload_url"].as_str().unwrap();
    assert_eq!(world.put(url, SQL.into()).await.status.as_u16(), 200);
    world.has_files(0).await;
    assert_eq!(world.put(url, SQL.into()).await.status.as_u16(), 404);
}

#[tokio::test]
async fn node_without_a_spool_says_so() {
    let server = Server::leading().await;
    let init = json!({ "action": "init", "etag": etag(b"") });
    let path = format!("{DATABASES}/shop/import");
    let got = server.post(&path, init.to_string()).await;
    let message = got.failure(400, 7400, "bad_request");
    assert!(message.contains("spool"), "{message}");
}

#[tokio::test]
async fn fetched_exports_make_room_and_others_stay() {
    let limits: [fn(&mut SpoolConfig); 2] = [
        |config| resize(config, |sizes| sizes.spool_files = 6),
        |config| resize(config, |sizes| sizes.spool_bytes = 6 * 4096),
    ];
    for limit in limits {
        let world = World::with(Double::leading(), limit, |_| {}).await;
        let export = async || {
            world.node.script_exports([Reply::Answer(SQL.into())]);
            let ended = world.export(json!({ "output_format": "polling" })).await;
            assert_eq!(ended["status"], json!("complete"), "{ended}");
            let url = ended["result"]["signed_url"].as_str().unwrap();
            url.strip_prefix(&world.base).unwrap().to_owned()
        };
        let waiting = export().await;
        for _ in 0..10 {
            assert_eq!(world.get(&export().await).await.body, SQL.as_bytes());
        }
        assert_eq!(world.get(&waiting).await.body, SQL.as_bytes());
    }
}
