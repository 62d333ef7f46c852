//! Backups to a real S3 server: SeaweedFS, whose program `weed` must be on the path.

use std::process::{Command, Stdio};
use std::time::Duration;

use tidemark_tests::program::{self, Group};
use tidemark_tests::{free_ports, wait};

use crate::history::loss::all_is_back_but_the_last_seconds;

const START_WAIT: Duration = Duration::from_secs(120);

#[tokio::test(flavor = "multi_thread")]
async fn cluster_comes_back_out_of_a_bucket() {
    let home = tempfile::tempdir().expect("a directory");
    let first = free_ports(8);
    let endpoint = format!("http://127.0.0.1:{first}");
    let variables = [
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ENDPOINT_URL", &endpoint),
    ];
    let mut weed = Command::new("weed");
    weed.current_dir(home.path())
        .envs(variables)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    weed.args([
        "server",
        "-s3",
        "-dir=.",
        "-ip=127.0.0.1",
        "-s3.port.iceberg=0",
    ]);
    weed.args([
        "-master.telemetry=false",
        "-master.volumeSizeLimitMB=64",
        "-volume.max=32",
    ]);
    for (part, port) in ["s3", "master", "volume", "filer"].iter().zip(first..) {
        weed.arg(format!("-{part}.port={port}"));
        weed.arg(format!("-{part}.port.grpc={}", port + 4));
    }
    let _weed = Group::start(&mut weed).expect("start SeaweedFS, the program `weed`");
    wait::until("the bucket is made", START_WAIT, async || {
        let mut curl = Command::new("curl");
        curl.args([
            "-fsS",
            "-X",
            "PUT",
            "--user",
            "key:secret",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
        ]);
        curl.arg(format!("{endpoint}/backups"));
        let ran = program::run(&mut curl, START_WAIT).await.expect("run curl");
        ran.success().then_some(())
    })
    .await;
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    all_is_back_but_the_last_seconds("s3://backups/tidemark", &variables).await;
}
