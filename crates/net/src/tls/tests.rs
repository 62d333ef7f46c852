//! TLS over loopback with certificates from a test CA, both accepted and rejected.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, date_time_ymd,
};
use tempfile::TempDir;
use tidemark_host::{Address, Connector, Io};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::listen::Listen;

const SOON: Duration = Duration::from_secs(20);

struct World {
    directory: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl World {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "ours");
        let key = KeyPair::generate().unwrap();
        let world = Self {
            directory: tempfile::tempdir().unwrap(),
            issuer: CertifiedIssuer::self_signed(params, key).unwrap(),
        };
        std::fs::write(world.path("ca"), world.issuer.pem()).unwrap();
        world
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Writes a certificate for this host, valid until that year, and its key.
    fn write(&self, host: &str, year: i32) {
        self.write_for(host, year, Vec::new());
    }

    /// Issues a certificate that is restricted to `uses`, unless that list is empty.
    fn write_for(&self, host: &str, year: i32, uses: Vec<ExtendedKeyUsagePurpose>) {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        params.extended_key_usages = uses;
        self.sign(&params);
    }

    /// Writes a certificate for this host that becomes valid after some time.
    fn write_early(&self, host: &str, wait: Duration) {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        let now = Duration::from_secs(rustls::pki_types::UnixTime::now().as_secs());
        params.not_before = date_time_ymd(1970, 1, 1) + now + wait;
        self.sign(&params);
    }

    fn sign(&self, params: &CertificateParams) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path("cert"), certificate.pem()).unwrap();
        std::fs::write(self.path("key"), key.serialize_pem()).unwrap();
    }

    fn open(&self) -> Result<Certificate, CertificateError> {
        Certificate::open(self.path("cert"), self.path("key"))
    }

    fn trust(&self) -> Trust {
        Trust::file(self.path("ca")).unwrap()
    }
}

/// Echoes each byte on every connection, together with a marker for the kind of connection.
async fn echo(listener: TlsListener) {
    loop {
        let mut stream = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let way = TlsListener::connection_info(&stream).unwrap();
            let mut byte = [0];
            while stream.read_exact(&mut byte).await.is_ok() {
                let transport = way.transport() as u8;
                stream.write_all(&[byte[0], transport]).await.unwrap();
                stream.flush().await.unwrap();
            }
        });
    }
}

async fn serve(certificate: &Certificate, plain: PlainHttp) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(echo(TlsListener::new(listener, certificate, plain, None)));
    Address {
        tls: true,
        host: "127.0.0.1".to_owned(),
        port,
    }
}

/// Sends a byte to the echo server, and returns its marker for the kind of connection.
async fn came(stream: &mut (impl Io + ?Sized)) -> u8 {
    stream.write_all(b"G").await.unwrap();
    stream.flush().await.unwrap();
    let mut answer = [0; 2];
    let read = timeout(SOON, stream.read_exact(&mut answer)).await;
    read.unwrap().unwrap();
    assert_eq!(answer[0], b'G');
    answer[1]
}

async fn refusal(trust: Trust, address: &Address) -> String {
    let connector = TlsConnector::new(trust, None);
    let refused = timeout(SOON, connector.connect(address)).await.unwrap();
    refused.err().expect("no connection").to_string()
}

#[tokio::test]
async fn both_kinds_come_on_one_port_and_who_says_nothing_keeps_nobody_waiting() {
    let world = World::new();
    world.write("127.0.0.1", 2999);
    let certificate = world.open().unwrap();
    for (who, plain) in [
        (PlainHttp::Local, Transport::Plain),
        (PlainHttp::All, Transport::Plain),
        (PlainHttp::Nobody, Transport::PlainForbidden),
    ] {
        let address = serve(&certificate, who).await;
        let mut silent = TcpStream::connect(address.to_string()).await.unwrap();
        let connector = TlsConnector::new(world.trust(), None);
        let mut stream = connector.connect(&address).await.unwrap();
        assert_eq!(came(&mut *stream).await, Transport::Encrypted as u8);
        assert_eq!(came(&mut silent).await, plain as u8, "{who:?}");
    }
}

#[tokio::test]
async fn refused_certificate_is_refused_with_its_cause() {
    let world = World::new();
    world.write("db.example", 2999);
    let certificate = world.open().unwrap();
    let address = serve(&certificate, PlainHttp::Nobody).await;
    let text = refusal(world.trust(), &address).await;
    assert!(
        text.starts_with(&format!("no TLS with {address}: ")),
        "{text}"
    );
    for name in ["db.example", "not for 127.0.0.1"] {
        assert!(text.contains(name), "{text}");
    }
    let text = certificate.name_mismatch("127.0.0.1").unwrap();
    assert!(
        text.contains("cert") && text.contains("not for 127.0.0.1"),
        "{text}"
    );
    assert_eq!(certificate.name_mismatch("db.example"), None);

    let other = World::new();
    let text = refusal(other.trust(), &address).await;
    let file = other.path("ca").display().to_string();
    assert!(
        text.contains(&file) && text.contains("signed by none"),
        "{text}"
    );

    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = plain.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut stream, _) = plain.accept().await.unwrap();
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap();
        // Keep the connection open until the client has read the response.
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let text = refusal(world.trust(), &Address { port, ..address }).await;
    assert!(text.contains("does not speak TLS"), "{text}");
}

#[test]
fn certificate_that_cannot_be_shown_is_told_with_its_files() {
    let world = World::new();
    let told = |files: &[&str], words: &str| {
        let error = world.open().expect_err("not to be shown").to_string();
        assert!(error.contains(words), "{error}");
        for file in files {
            let path = world.path(file).display().to_string();
            assert!(error.contains(&path), "{error}");
        }
    };
    told(&["cert"], "cannot read");
    world.write("db.example", 2021);
    told(&["cert"], "expired at 2021-01-01T00:00:00Z");
    world.write("db.example", 2999);
    let former = std::fs::read(world.path("key")).unwrap();
    world.write("db.example", 2999);
    std::fs::write(world.path("key"), former).unwrap();
    told(&["cert", "key"], "is not that of the certificate");
    std::fs::write(world.path("key"), "nothing").unwrap();
    told(&["key"], "no private key");
    std::fs::write(world.path("cert"), "nothing").unwrap();
    told(&["cert"], "no certificate");

    let none = Trust::file(world.path("key")).expect_err("no authority");
    assert!(none.to_string().contains("no certificate"), "{none}");
}

/// Waits until a new connection fails with `cause`, or succeeds if `cause` is `None`.
async fn until(trust: &Trust, address: &Address, cause: Option<&str>) {
    let until = Instant::now() + SOON;
    loop {
        let connector = TlsConnector::new(trust.clone(), None);
        let refused = connector.connect(address).await.err();
        let refused = refused.map(|error| error.to_string());
        let is_so = match (&refused, cause) {
            (Some(text), Some(cause)) => text.contains(cause),
            (None, None) => true,
            _ => false,
        };
        if is_so {
            return;
        }
        assert!(Instant::now() < until, "{refused:?}, wanted {cause:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn changed_files_count_for_new_connections_and_kept_ones_go_on() {
    let world = World::new();
    world.write("127.0.0.1", 2999);
    let certificate = Arc::new(world.open().unwrap());
    let address = serve(&certificate, PlainHttp::Nobody).await;
    let trust = world.trust();
    let connector = TlsConnector::new(trust.clone(), None);
    let mut kept = connector.connect(&address).await.unwrap();
    let following = tokio::spawn({
        let (certificate, trust) = (Arc::clone(&certificate), trust.clone());
        async move {
            tokio::select! {
                never = certificate.follow() => never,
                never = trust.follow() => never,
            }
        }
    });

    world.write("db.example", 2999);
    until(&trust, &address, Some("db.example")).await;
    assert_eq!(came(&mut *kept).await, Transport::Encrypted as u8);
    world.write("127.0.0.1", 2999);
    until(&trust, &address, None).await;

    std::fs::write(world.path("ca"), World::new().issuer.pem()).unwrap();
    until(&trust, &address, Some("signed by none")).await;
    following.abort();
}

/// If the issuer's clock is ahead, a new certificate is not valid yet. The node must still load it once it is.
#[tokio::test]
async fn certificate_is_taken_once_it_is_valid() {
    let world = World::new();
    let open = || Certificate::open_when_valid(world.path("cert"), world.path("key"));
    world.write_early("db.example", Duration::from_secs(86_400));
    let error = open().await.expect_err("too long to wait").to_string();
    assert!(error.contains("is not valid before"), "{error}");

    world.write_early("db.example", Duration::from_secs(2));
    let certificate = open().await.unwrap();
    let address = serve(&certificate, PlainHttp::Nobody).await;
    // The node sees a change of the files after two seconds.
    world.write_early("127.0.0.1", Duration::from_secs(4));
    let trust = world.trust();
    tokio::select! {
        never = certificate.follow() => match never {},
        () = until(&trust, &address, None) => {}
    }
}

/// Connects with this client certificate, and returns the result of the listener's verification.
async fn seen(
    listener: &TlsListener,
    trust: &Trust,
    certificate: Option<&Certificate>,
) -> Result<(), PeerCertError> {
    let address = Address {
        tls: true,
        host: "127.0.0.1".to_owned(),
        port: listener.local_address().unwrap().port(),
    };
    let connector = TlsConnector::new(trust.clone(), certificate);
    let connect = async {
        let mut stream = connector.connect(&address).await.unwrap();
        stream.write_all(b"G").await.unwrap();
        stream.flush().await.unwrap();
        stream
    };
    let accept = async {
        let mut stream = listener.accept().await.unwrap();
        let way = TlsListener::connection_info(&stream).unwrap();
        // A client without a valid certificate is still served.
        assert_eq!(stream.read_u8().await.unwrap(), b'G');
        way.check_certificate()
    };
    let (_stream, certified) = timeout(SOON, async { tokio::join!(connect, accept) })
        .await
        .unwrap();
    certified
}

#[tokio::test]
async fn node_is_known_by_its_certificate_and_everybody_else_is_served_without() {
    let world = World::new();
    world.write("127.0.0.1", 2999);
    let own = Arc::new(world.open().unwrap());
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let judge = Some(world.trust());
    let listener = TlsListener::new(socket, &own, PlainHttp::Nobody, judge);
    let trust = world.trust();
    assert_eq!(seen(&listener, &trust, Some(&own)).await, Ok(()));
    let missing = seen(&listener, &trust, None).await;
    assert_eq!(missing, Err(PeerCertError::Missing));

    let refused = async |certificate: &Certificate| {
        let seen = seen(&listener, &trust, Some(certificate)).await;
        seen.expect_err("not one of the nodes").to_string()
    };
    let other = World::new();
    other.write("127.0.0.1", 2999);
    let text = refused(&other.open().unwrap()).await;
    assert!(text.contains("signed by none"), "{text}");
    world.write_for("127.0.0.1", 2999, vec![ExtendedKeyUsagePurpose::ServerAuth]);
    let text = refused(&world.open().unwrap()).await;
    assert!(text.contains("not made for client"), "{text}");

    // The client certificate is reloaded when its files change.
    let following = Arc::clone(&own);
    let following = tokio::spawn(async move { following.follow().await });
    let until = Instant::now() + SOON;
    while seen(&listener, &trust, Some(&own)).await.is_ok() {
        assert!(Instant::now() < until, "the new certificate is not shown");
        sleep(Duration::from_millis(50)).await;
    }
    following.abort();
}
