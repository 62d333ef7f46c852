//! An export is polled to its end, and then downloaded.

use super::*;

#[tokio::test]
async fn export_is_polled_to_its_end_and_fetched_under_a_link() {
    let world = World::leading().await;
    let until = Arc::new(Semaphore::new(0));
    let text = Bytes::from("CREATE TABLE t (a);\nINSERT INTO t VALUES('ü');\n");
    world
        .node
        .script_exports([Reply::Held(Arc::clone(&until), text.clone())]);
    let wanted =
        json!({ "no_schema": false, "no_data": true, "tables": ["t"], "compatibility": "d1" });
    let begin = json!({ "output_format": "polling", "dump_options": wanted });
    let begun = world.export(begin.clone()).await;
    assert_eq!(begun["success"], json!(true));
    assert_eq!(begun["type"], json!("export"));
    assert_eq!(begun["status"], json!("active"));
    let at = begun["at_bookmark"].as_str().unwrap();
    let busy = world.export(begin).await;
    assert_eq!(busy["success"], json!(false));
    let error = busy["error"].as_str().unwrap();
    assert!(error.starts_with("Currently processing a long-running export."));
    until.add_permits(1);
    let poll = json!({ "output_format": "polling", "current_bookmark": at });
    let ended = world.export(poll.clone()).await;
    assert_eq!(ended["status"], json!("complete"), "{ended}");
    let [options] = world.node.exported().try_into().unwrap();
    let asked = DumpOptions {
        no_schema: false,
        no_data: true,
        tables: vec!["t".to_owned()],
        ..DumpOptions::default()
    };
    assert_eq!(options, asked);

    let name = format!("{KNOWN}.{}.sql", bookmark());
    assert_eq!(ended["result"]["filename"], json!(name));
    let url = ended["result"]["signed_url"].as_str().unwrap();
    let path = url.strip_prefix(&world.base).unwrap();
    assert!(path.starts_with("/tidemark/v1/downloads/"), "{path}");
    for _ in 0..2 {
        let got = world.get(path).await;
        assert_eq!(got.status.as_u16(), 200);
        assert_eq!(got.body, text);
        let disposition = format!("attachment; filename=\"{name}\"; filename*=UTF-8''shop-t.sql");
        assert_eq!(
            got.header("content-disposition"),
            Some(disposition.as_str())
        );
    }
    // A poll can be repeated, since its response may be lost. It must never return another job's result.
    let again = world.export(poll.clone()).await;
    assert_eq!(again["result"]["filename"], json!(name));
    world
        .node
        .script_exports([Reply::Answer(Bytes::from_static(b"SELECT 1;\n"))]);
    let other = world.export(json!({ "output_format": "polling" })).await;
    assert_ne!(other["at_bookmark"], json!(at));
    let first = world.export(poll).await;
    assert_eq!(first["result"]["signed_url"], json!(url));
    let at = "of another";
    let unknown = json!({ "output_format": "polling", "current_bookmark": at });
    let told = world.export(unknown).await;
    assert_eq!(told["error"], json!("Not currently exporting anything."));
}

#[tokio::test]
async fn failed_export_says_why() {
    let node = Double::leading();
    let bounds = |config: &mut SpoolConfig| resize(config, |sizes| sizes.spool_bytes = 5000);
    let world = World::with(node, bounds, |_| {}).await;
    let words = "D1 Export error: table 'x' does not keep its content";
    let long = Bytes::from_static(&[b' '; 6000]);
    world.node.script_exports([
        Reply::Fail(Failure::new(FailureKind::BadRequest, words)),
        Reply::Answer(long),
        Reply::Panic,
    ]);
    let begin = json!({ "output_format": "polling" });
    let ended = world.export(begin.clone()).await;
    assert_eq!(ended["status"], json!("error"));
    assert_eq!(ended["error"], json!(words));
    let full = world.export(begin.clone()).await;
    let error = full["error"].as_str().unwrap();
    assert!(error.contains("the limit is 5000 bytes"), "{error}");
    assert_eq!(world.export(begin).await["status"], json!("error"));
    world.has_files(0).await;
}
