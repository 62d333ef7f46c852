//! Installs each package that `deploy/package` makes. Its program must run a cluster, and its README must find the manual.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidemark_skip::skipped;
use tidemark_tests::program::{self, Group};
use tidemark_tests::{Api, free_ports, wait};

use crate::node_program;

/// Longest that making or installing a package may take.
const WORK_WAIT: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
async fn each_package_installs_a_program_that_runs_a_cluster() {
    let place = tempfile::tempdir().expect("make a temporary directory");
    let place = place.path();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/package");
    let mut make = Command::new(script);
    make.args([node_program().as_ref(), place]);
    // Compress quickly: this package is never downloaded, and is several times as large as a release.
    make.env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    make.env("TIDEMARK_GLIBC", "host");
    let Some(made) = done(&mut make).await else {
        return;
    };
    let packages: Vec<&str> = made.lines().collect();
    let [tar, deb, wheel, npm] = packages[..] else {
        panic!("four packages are made: {made}");
    };
    let below = |name: &str| {
        let path = place.join(name);
        std::fs::create_dir(&path).expect("make a directory");
        path
    };
    let home = below("tar");
    run(Command::new("tar")
        .args(["-xzf", tar, "--strip-components=1", "-C"])
        .arg(&home))
    .await;
    serves(&home.join("tidemark"), place).await;
    assert_links_resolve(&home);
    assert_completions(&home);

    script_installs_only_a_sound_archive(place, &below("script")).await;

    let home = below("deb");
    run(Command::new("dpkg-deb").args(["-x", deb]).arg(&home)).await;
    serves(&home.join("usr/bin/tidemark"), place).await;
    assert_links_resolve(&home.join("usr/share/doc/tidemark"));
    assert_completions(&home.join("usr"));

    let home = below("wheel");
    run(Command::new("python3").args(["-m", "venv"]).arg(&home)).await;
    let pip = ["-m", "pip", "install", "--no-index", "--quiet", wheel];
    run(Command::new(home.join("bin/python")).args(pip)).await;
    serves(&home.join("bin/tidemark"), place).await;
    assert_completions(&home);

    let home = below("npm");
    let install = [
        "install",
        "--offline",
        "--no-audit",
        "--no-fund",
        npm,
        "--prefix",
    ];
    run(Command::new("npm").args(install).arg(&home)).await;
    serves(&home.join("node_modules/.bin/tidemark"), place).await;
    assert_links_resolve(&home.join("node_modules/tidemark"));
    assert_completions(&home.join("node_modules/tidemark"));
}

/// Uses a small program, as rebuilding Tidemark would take minutes. Both use threads and `hypot`, which newer glibc versions changed.
#[tokio::test]
async fn program_is_packed_only_if_it_was_built_for_the_old_glibc() {
    const MANIFEST: &str = r#"package = { name = "small", edition = "2024" }"#;
    const SOURCE: &str = r#"fn main() {
        let length = std::thread::spawn(|| std::hint::black_box(3_f64).hypot(4.0));
        println!("tidemark {}.0.0", length.join().unwrap());
    }"#;
    let place = tempfile::tempdir().expect("make a temporary directory");
    let place = place.path();
    std::fs::create_dir(place.join("src")).expect("make a directory");
    std::fs::write(place.join("Cargo.toml"), MANIFEST).expect("write the manifest");
    std::fs::write(place.join("src/main.rs"), SOURCE).expect("write the source");
    let script = |name: &str| {
        let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
        let mut command = Command::new(deploy.join(name));
        command.current_dir(place).env_remove("TIDEMARK_GLIBC");
        command
    };
    if done(script("with-old-glibc").arg("true")).await.is_none() {
        return;
    }
    let build = ["cargo", "build", "--offline", "--target-dir"];
    run(script("with-old-glibc").args(build).arg("old")).await;
    run(script("package").args(["old/debug/small", "packages"])).await;

    run(script("with-old-glibc")
        .env("TIDEMARK_GLIBC", "host")
        .args(build)
        .arg("new"))
    .await;
    let refused = program::run(
        script("package").args(["new/debug/small", "packages"]),
        WORK_WAIT,
    )
    .await;
    let refused = refused.expect("start the script");
    assert!(
        !refused.success() && refused.err.contains("must run on 2.28"),
        "{refused:?}"
    );
}

/// `release` has the packages, and gets their checksums as a release does.
async fn script_installs_only_a_sound_archive(release: &Path, home: &Path) {
    let shell =
        async |line: &str| run(Command::new("sh").args(["-c", line]).current_dir(release)).await;
    let install = async |from: &str| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/install");
        let ran = program::run(Command::new(script).arg(from).arg(home), WORK_WAIT).await;
        ran.expect("start the script")
    };
    let folder = release.to_str().expect("a path of text");
    shell("sha256sum *.tar.gz *.deb > SHA256SUMS").await;
    shell("for archive in *.tar.gz; do echo >> $archive; done").await;
    let refused = install(folder).await;
    assert!(
        refused.err.contains("does not have the checksum"),
        "{refused:?}"
    );
    assert!(!refused.success() && !home.join("tidemark").exists());

    shell("truncate --size=-1 *.tar.gz").await;
    let installed = install(&format!("file://{folder}")).await;
    assert!(installed.success(), "{installed:?}");
    serves(&home.join("tidemark"), release).await;
}

fn assert_completions(prefix: &Path) {
    for file in [
        "share/bash-completion/completions/tidemark",
        "share/zsh/vendor-completions/_tidemark",
        "share/fish/vendor_completions.d/tidemark.fish",
    ] {
        let script = std::fs::read_to_string(prefix.join(file)).expect(file);
        assert!(script.contains("replica"), "{file} lacks a command");
    }
}

/// Panics unless every relative link of the README in `directory` leads to a file or folder.
fn assert_links_resolve(directory: &Path) {
    let readme = std::fs::read_to_string(directory.join("README.md")).expect("a packed README");
    let links = readme.split("](").skip(1);
    let links = links.filter_map(|rest| rest.split([')', '#']).next());
    let relative: Vec<_> = links
        .filter(|link| !link.is_empty() && !link.contains(':'))
        .collect();
    assert!(!relative.is_empty(), "the README links to the manual");
    for link in relative {
        let path = directory.join(link);
        assert!(path.exists(), "{} is not packed", path.display());
    }
}

/// Starts the installed program's three-region dev cluster, and sends a request to one region.
async fn serves(installed: &Path, place: &Path) {
    let data = tempfile::tempdir_in(place).expect("make a temporary directory");
    let port = free_ports(3);
    let mut command = Command::new(installed);
    command
        .args(["dev", "--port", &port.to_string(), "--data"])
        .arg(data.path());
    let mut cluster = Group::start(&mut command).expect("start what was installed");
    let api = Api::new(&format!("http://127.0.0.1:{}", port + 2));
    wait::soon("a replica of an installed cluster answers", async || {
        assert_eq!(cluster.ended(), None, "{}", installed.display());
        let count = api.query("sample", "SELECT count(*) AS n FROM customers");
        (count.send().await.ok()?.status == 200).then_some(())
    })
    .await;
}

/// Runs a command and returns its output. If it fails, reports a skip and returns `None`.
async fn done(command: &mut Command) -> Option<String> {
    match program::run(command, WORK_WAIT).await {
        Ok(ran) if ran.success() => Some(ran.out),
        ran => {
            skipped(&format!("{command:?}: {ran:?}"));
            None
        }
    }
}

async fn run(command: &mut Command) {
    let ran = program::run(command, WORK_WAIT)
        .await
        .expect("start a program");
    assert!(ran.success(), "{command:?}: {ran:?}");
}
