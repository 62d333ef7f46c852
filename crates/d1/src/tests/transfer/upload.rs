//! Uploaded files: their encoding, their hash, and uploads that break off.

use super::*;

#[tokio::test]
async fn upload_that_never_ends_ends_with_its_link() {
    let node = Double::leading();
    let bounds = |config: &mut SpoolConfig| config.age_max = Duration::from_millis(500);
    let world = World::with(node, bounds, |_| {}).await;
    let invited = world.init(SQL.as_bytes()).await;
    let url = invited["upload_url"].as_str().unwrap();
    let (address, path) = url["http://".len()..].split_once('/').unwrap();
    let mut client = TcpStream::connect(address).await.unwrap();
    let head = format!("PUT /{path} HTTP/1.1\r\nhost: x\r\ncontent-length: 9999\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let mut answer = [0; 12];
    let dripping = async {
        let (mut from, mut to) = client.split();
        let drip = async {
            loop {
                // Ignore write errors: the server stops reading once it has rejected the upload.
                let _ = to.write_all(b" ").await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            read = from.read_exact(&mut answer) => read.map(drop),
            () = drip => unreachable!("it has no end"),
        }
    };
    let waited = tokio::time::timeout(tidemark_test_gateway::server::WAIT_MAX, dripping).await;
    waited.expect("in time").expect("an answer");
    assert!(!answer.ends_with(b"200"), "{answer:?}");
    world.has_files(0).await;
}

#[tokio::test]
async fn sender_of_a_file_without_a_place_gets_to_read_why() {
    let world = World::leading().await;
    let path = format!("/tidemark/v1/uploads/{}", "ab".repeat(16));
    let got = world
        .ask_with(Method::PUT, &path, vec![b' '; 20 << 20])
        .send();
    got.await.failure(404, 7400, "bad_request");
}

/// The encodings are those that editors and PowerShell write.
#[tokio::test]
async fn sql_is_read_in_each_encoding_that_its_mark_names() {
    let sql = "SELECT 'Zürich', '🌊'\r\n";
    let units = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
        let marked = std::iter::once(0xfeff).chain(sql.encode_utf16());
        marked.flat_map(order).collect()
    };
    let marked = [b"\xef\xbb\xbf", sql.as_bytes()].concat();
    for file in [marked, units(u16::to_le_bytes), units(u16::to_be_bytes)] {
        let world = World::leading().await;
        world.node.script_files([Reply::Answer(ran(1))]);
        world.upload(&file).await;
        let ended = world.ingest(&file).await;
        assert_eq!(ended["status"], json!("complete"), "{ended}");
        let ran = &world.scripts()[0].statements[0].sql;
        assert_eq!(ran.trim_start_matches('\u{feff}'), sql);
    }
}

#[tokio::test]
async fn file_that_is_no_sql_is_named_as_what_it_is() {
    let odd = b"\xff\xfeS\0x".as_slice();
    let half = b"\xff\xfe\n\0\x00\xd8S\0".as_slice();
    for (file, words) in [
        (
            b"SQLite format 3\0\x10\0".as_slice(),
            "a SQLite database, not SQL: import it with `tidemark import FILE`",
        ),
        (b"\x1f\x8b\x08\0", "compressed with gzip: unpack it first"),
        (odd, "line 1 is not UTF-16"),
        (half, "line 2 is not UTF-16"),
    ] {
        let world = World::leading().await;
        world.upload(file).await;
        let ended = world.ingest(file).await;
        let error = ended["error"].as_str().unwrap_or_default();
        assert!(error.contains(words), "{ended}");
        assert!(world.scripts().is_empty());
    }
}

#[tokio::test]
async fn file_of_another_hash_is_dropped() {
    let world = World::leading().await;
    let invited = world.init(SQL.as_bytes()).await;
    let url = invited["upload_url"].as_str().unwrap();
    let put = world.put(url, b"SELECT 2".to_vec()).await;
    let message = put.failure(400, 7400, "bad_request");
    assert!(message.contains(&etag(b"SELECT 2")), "{message}");
    assert!(message.contains(&etag(SQL.as_bytes())), "{message}");
    world.has_files(0).await;
    let refused = world.ingest(SQL.as_bytes()).await;
    assert_eq!(refused["success"], json!(false));
}

#[tokio::test]
async fn file_that_breaks_off_is_dropped_at_whichever_node_it_came_in() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    for world in [&leader, &follower] {
        let invited = world.init(SQL.as_bytes()).await;
        let url = invited["upload_url"].as_str().unwrap();
        let (address, path) = url["http://".len()..].split_once('/').unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let head = format!("PUT /{path} HTTP/1.1\r\nhost: x\r\ncontent-length: 9999\r\n\r\n");
        client.write_all(head.as_bytes()).await.unwrap();
        client.write_all(&[b' '; 5000]).await.unwrap();
        leader.has_files(1).await;
        drop(client);
        leader.has_files(0).await;
        assert!(world.init(SQL.as_bytes()).await["upload_url"].is_string());
    }
}

#[tokio::test]
async fn upload_whose_way_is_cut_may_be_sent_again() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    let invited = follower.init(SQL.as_bytes()).await;
    let url = invited["upload_url"].as_str().unwrap();
    follower.node.follow(Some("http://127.0.0.1:9".to_owned()));
    let put = follower.put(url, SQL.into()).await;
    put.failure(503, 7905, "unavailable");
    follower.node.follow(Some(leader.base.clone()));
    assert_eq!(follower.put(url, SQL.into()).await.status.as_u16(), 200);
}
