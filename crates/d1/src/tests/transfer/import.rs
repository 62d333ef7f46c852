//! An import runs once, whatever the client repeats.

use tidemark_protocol::Retry;
use tidemark_test_gateway::server::NOW_MS;

use super::*;

#[tokio::test]
async fn uploaded_file_is_imported_once_and_its_result_can_be_fetched_again() {
    let world = World::leading().await;
    world.node.script_files([Reply::Answer(ran(2))]);
    let invited = world.init(SQL.as_bytes()).await;
    assert_eq!(invited["success"], json!(true));
    assert_eq!(invited["type"], json!("import"));
    assert_eq!(invited["filename"], json!(filename(SQL.as_bytes())));
    assert_eq!(invited["messages"], json!([]));
    let url = invited["upload_url"].as_str().unwrap();
    for _ in 0..2 {
        let put = world.put(url, SQL.into()).await;
        assert_eq!(put.status.as_u16(), 200, "{}", put.text());
        let quoted = format!("\"{}\"", etag(SQL.as_bytes()));
        assert_eq!(put.header("etag"), Some(quoted.as_str()));
    }
    world.has_files(1).await;

    let ended = world.ingest(SQL.as_bytes()).await;
    assert_eq!(ended["status"], json!("complete"), "{ended}");
    assert_eq!(ended["success"], json!(true));
    assert_eq!(
        ended["at_bookmark"].as_str().unwrap().parse(),
        Ok(bookmark())
    );
    let messages = json!(["Starting import...", "Processed 2 queries."]);
    assert_eq!(ended["messages"], messages);
    let result = &ended["result"];
    assert_eq!(result["num_queries"], json!(2));
    assert_eq!(result["final_bookmark"], json!(bookmark().to_string()));
    assert_eq!(result["meta"]["duration"], json!(1.5));

    let [script] = world.scripts().try_into().unwrap();
    assert_eq!(script.statements[0].sql, SQL);
    assert!(script.call.request.is_some());
    world.has_files(0).await;
    // Polls and ingests can be repeated, since a response may be lost.
    for again in [world.poll(&ended).await, world.ingest(SQL.as_bytes()).await] {
        assert_eq!(again, ended);
    }
    let told = world.poll_at("of another").await;
    assert_eq!(told["success"], json!(false));
    assert_eq!(told["error"], json!(NOT_IMPORTING));
    // A new `init` starts another import, which needs its own upload.
    assert!(world.init(SQL.as_bytes()).await["upload_url"].is_string());
    let other = b"SELECT 1";
    let refused = world.ingest(other).await;
    let error = refused["error"].as_str().unwrap();
    assert!(error.starts_with("Input file "), "{error}");
    assert!(error.ends_with(".sql missing or invalid"), "{error}");
    assert_eq!(world.scripts().len(), 1);
    world.node.script_files([Reply::Answer(ran(3))]);
    world.put(url, SQL.into()).await;
    let ended = world.ingest(SQL.as_bytes()).await;
    assert_eq!(ended["result"]["num_queries"], json!(3));
    assert_eq!(world.scripts().len(), 2);
}

#[tokio::test]
async fn import_asked_for_with_a_request_id_counts_once_over_a_change_of_leader() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    let id = "0192f3a4-5b6c-4d8e-9fa0-b1c2d3e4f5aa";
    for world in [&leader, &follower] {
        leader.node.script_files([Reply::Repeat("[]".into())]);
        world.upload(SQL.as_bytes()).await;
        let (etag, filename) = (etag(SQL.as_bytes()), filename(SQL.as_bytes()));
        let ingest = json!({ "action": "ingest", "etag": etag, "filename": filename });
        let path = format!("{DATABASES}/shop/import");
        let ended = world
            .post(&path, ingest.to_string())
            .header("tidemark-request-id", id)
            .await
            .result();
        // The node has evicted the import's answer, but still records that it ran.
        assert_eq!(ended["status"], json!("complete"), "{ended}");
        assert_eq!(ended["result"]["num_queries"], json!(0));
        assert!(ended["result"]["meta"].is_object());
        let last = leader.scripts().pop().unwrap();
        assert_eq!(
            last.call.request.map(|id| id.to_string()),
            Some(id.to_owned())
        );
    }
    // The gateway's own reads do not use the import's request id.
    let executed = leader.node.executed();
    let reads = executed.iter().filter(|e| e.rules == Rules::Request);
    assert!(reads.clone().count() > 0);
    assert!(reads.into_iter().all(|read| read.call.request.is_none()));
}

#[tokio::test]
async fn upload_tried_again_through_another_node_keeps_its_request_id() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    let unknown = Failure::new(FailureKind::Unknown, "whether it took effect is unknown");
    let replies = [Reply::Fail(unknown), Reply::Repeat(ran(2))];
    leader.node.script_files(replies);
    follower.upload(SQL.as_bytes()).await;
    assert_eq!(
        follower.ingest(SQL.as_bytes()).await["status"],
        json!("error")
    );
    let ended = follower.ingest(SQL.as_bytes()).await;
    assert_eq!(ended["status"], json!("complete"), "{ended}");
    let [first, second] = leader.scripts().try_into().unwrap();
    assert_eq!(first.call.request, second.call.request);
}

#[tokio::test]
async fn upload_is_a_retry_only_after_a_try_that_may_have_run() {
    let world = World::leading().await;
    world.upload(SQL.as_bytes()).await;
    let (not_run, unknown) = (FailureKind::Overloaded, FailureKind::Unknown);
    let retry = Some(Retry {
        age_ms: 0,
        sent_ms: NOW_MS,
    });
    for (expected, end) in [
        (None, not_run),
        (None, unknown),
        (retry, not_run),
        (retry, unknown),
    ] {
        world
            .node
            .script_files([Reply::Fail(Failure::new(end, "failed"))]);
        assert_eq!(world.ingest(SQL.as_bytes()).await["status"], json!("error"));
        assert_eq!(world.scripts().pop().unwrap().call.retry, expected);
    }
}

#[tokio::test]
async fn age_of_a_retried_import_or_restore_reaches_the_leader() {
    let leader = World::leading().await;
    let follower = World::behind(&leader).await;
    let retry = Retry {
        age_ms: 1500,
        sent_ms: NOW_MS,
    };
    let send = async |action: &str, body: String| {
        let path = format!("{DATABASES}/shop/{action}");
        let post = follower.post(&path, body);
        post.header("tidemark-retry", &retry.to_string())
            .await
            .result()
    };
    let late = || Reply::Fail(Failure::new(FailureKind::Unknown, "too late"));
    leader.node.script_files([late(), late()]);
    follower.upload(SQL.as_bytes()).await;
    let init = json!({ "action": "init", "etag": etag(SQL.as_bytes()) });
    send("import", init.to_string()).await;
    // The upload keeps the age for a try that lacks the header.
    let ended = follower.ingest(SQL.as_bytes()).await;
    let error = "too late (the import may have taken effect)";
    assert_eq!(ended["error"], error);
    let [first, second] = leader.scripts().try_into().unwrap();
    assert_eq!([first.call.retry, second.call.retry], [Some(retry); 2]);

    let restore = format!("time_travel/restore?bookmark={}", bookmark());
    send(&restore, String::new()).await;
    assert_eq!(leader.node.restored()[0].1.retry, Some(retry));
}

#[tokio::test]
async fn failed_file_is_begun_anew_by_the_next_client() {
    let world = World::leading().await;
    let failure = Failure::new(FailureKind::Sql, "no such table: t: SQLITE_ERROR");
    let until = Arc::new(Semaphore::new(0));
    world.node.script_files([Reply::Fail(failure)]);
    world.upload(SQL.as_bytes()).await;
    let ended = world.ingest(SQL.as_bytes()).await;
    assert_eq!(ended["status"], json!("error"));
    // A retry gets the same error. A client that uploads the file again starts a new import.
    assert_eq!(world.ingest(SQL.as_bytes()).await, ended);
    let held = Reply::Held(Arc::clone(&until), ran(2));
    world.node.script_files([held]);
    world.upload(SQL.as_bytes()).await;
    let begun = world.ingest(SQL.as_bytes()).await;
    assert_eq!(begun["status"], json!("active"), "{begun}");
    let mine = begun["at_bookmark"].as_str().unwrap();
    let first = ended["at_bookmark"].as_str().unwrap();
    assert_ne!(mine, first);
    assert_eq!(world.poll_at(first).await, ended);
    until.add_permits(1);
    assert_eq!(world.poll_at(mine).await["status"], json!("complete"));
}

#[tokio::test]
async fn file_that_is_there_is_imported_without_an_upload() {
    let world = World::leading().await;
    world.node.script_files([Reply::Answer(ran(2))]);
    world.upload(SQL.as_bytes()).await;
    let ended = world.init(SQL.as_bytes()).await;
    assert_eq!(ended.get("upload_url"), None);
    assert_eq!(ended["status"], json!("complete"), "{ended}");
}

#[tokio::test]
async fn import_goes_on_between_polls_and_is_the_only_one() {
    let world = World::leading().await;
    let until = Arc::new(Semaphore::new(0));
    let held = Reply::Held(Arc::clone(&until), ran(2));
    world.node.script_files([held]);
    world.upload(SQL.as_bytes()).await;
    let other = b"SELECT 1";
    world.upload(other).await;
    let begun = world.ingest(SQL.as_bytes()).await;
    assert_eq!(begun["status"], json!("active"));
    assert_eq!(begun["messages"], json!(["Starting import..."]));
    // Repeated requests do not start a second import.
    let at = begun["at_bookmark"].as_str().unwrap();
    assert_eq!(world.poll_at("x").await["error"], json!(NOT_IMPORTING));
    for again in [
        world.ingest(SQL.as_bytes()).await,
        world.init(SQL.as_bytes()).await,
        world.poll_at(at).await,
    ] {
        assert_eq!(again["status"], json!("active"));
        assert_eq!(again["messages"], json!([]));
    }
    let busy = world.ingest(other).await;
    let words = "Currently processing a long-running import.";
    assert_eq!(
        (&busy["success"], &busy["error"]),
        (&json!(false), &json!(words))
    );
    until.add_permits(1);
    assert_eq!(world.poll(&begun).await["status"], json!("complete"));
    assert_eq!(world.scripts().len(), 1);
}

#[tokio::test]
async fn failed_import_says_why_in_sqlites_words() {
    let world = World::leading().await;
    let words = "no such table: nope: SQLITE_ERROR";
    let failure = Failure::new(FailureKind::Sql, words);
    world.node.script_files([Reply::Fail(failure)]);
    world.upload(SQL.as_bytes()).await;
    let ended = world.ingest(SQL.as_bytes()).await;
    assert_eq!(ended["success"], json!(true));
    assert_eq!(ended["status"], json!("error"));
    assert_eq!(ended["error"], json!(words));
    assert_eq!(ended["errors"], json!([words]));
    assert_eq!(world.poll(&ended).await, ended);
    world.has_files(0).await;
}

#[tokio::test]
async fn import_of_unknown_outcome_is_tried_again_under_the_same_name() {
    let world = World::leading().await;
    let unknown = Failure::new(FailureKind::Unknown, "whether it took effect is unknown");
    let replies = [Reply::Fail(unknown), Reply::Panic, Reply::Repeat(ran(2))];
    world.node.script_files(replies);
    world.upload(SQL.as_bytes()).await;
    assert_eq!(world.init(SQL.as_bytes()).await["status"], json!("error"));
    assert_eq!(world.init(SQL.as_bytes()).await["status"], json!("error"));
    let ended = world.init(SQL.as_bytes()).await;
    assert_eq!(ended["status"], json!("complete"));
    let requests: Vec<Option<RequestId>> = world.scripts().iter().map(|s| s.call.request).collect();
    assert_eq!(requests, [requests[0]; 3]);
    assert!(requests[0].is_some());
}

#[tokio::test]
async fn request_that_makes_no_sense_is_refused() {
    let world = World::leading().await;
    for (body, says) in [
        (json!({}), "action => Required"),
        (json!({ "action": "init" }), "etag => Required"),
        (json!({ "action": "init", "etag": "x" }), "etag => not 32"),
        (json!({ "action": "dance" }), "'dance'"),
        (json!({ "action": "poll" }), "current_bookmark => Required"),
        (
            json!({ "action": "ingest", "etag": etag(b"") }),
            "filename => Required",
        ),
    ] {
        let got = world.import_got(body).await;
        let message = got.failure(400, 7400, "bad_request");
        assert!(message.contains(says), "{message}");
    }
    let path = format!("{DATABASES}/nope/import");
    let got = world
        .post(&path, r#"{"action":"poll","current_bookmark":""}"#)
        .await;
    got.failure(404, 7404, "no_database");
    let path = format!("{DATABASES}/shop/export");
    let wish =
        |tables: Value| json!({ "output_format": "polling", "dump_options": { "tables": tables } });
    for tables in [json!(vec!["t"; 1001]), json!(["t".repeat(1025)])] {
        let got = world.post(&path, wish(tables).to_string()).await;
        let message = got.failure(400, 7400, "bad_request");
        assert!(message.contains("dump_options.tables"), "{message}");
    }
    for body in ["{}", r#"{"output_format":"file"}"#] {
        let got = world.post(&path, body).await;
        let message = got.failure(400, 7400, "bad_request");
        assert!(message.contains("output_format"), "{message}");
    }
    let other = json!({ "action": "ingest", "etag": etag(b""), "filename": "x.sql" });
    let refused = world.import(other).await;
    assert_eq!(
        refused["error"],
        json!("Input file x.sql missing or invalid")
    );
}
