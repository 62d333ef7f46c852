//! The bookkeeping of imports and exports, with a manual clock.
#![allow(clippy::unwrap_used)]

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::http::HeaderMap;
use parking_lot::Mutex;
use tidemark_host::{BootInstant, SystemRandom};
use tidemark_protocol::{
    Bookmark, BookmarkKey, DatabaseId, Epoch, Position, RequestId, Seq, StateChecksum,
};

use super::OnDrop;
use super::link_base::{LinkBase, Purpose};
use crate::transfer_state::jobs::{Busy, Jobs, REFETCH_TTL, RESULT_TTL, Stage};
use crate::transfer_state::links::{Download, Links, Upload, UploadLink};
use crate::transfer_state::{Etag, RETRY_WINDOW, Secret};

const SECOND: Duration = Duration::from_secs(1);

fn database(number: u8) -> DatabaseId {
    format!("0192f3a4-5b6c-7d8e-9fa0-b1c2d3e4f5{number:02x}")
        .parse()
        .unwrap()
}

fn bookmark() -> Bookmark {
    let position = Position {
        epoch: Epoch(1),
        seq: Seq(41),
        checksum: StateChecksum(0xabc),
    };
    Bookmark::issue(&BookmarkKey::new([7; 16]), database(0), position)
}

fn begun(
    jobs: &mut Jobs<u8, &'static str>,
    key: u8,
    now: BootInstant,
) -> crate::transfer_state::jobs::JobId {
    jobs.begin(database(0), key, bookmark(), &SystemRandom, now)
        .unwrap()
}

#[test]
fn result_is_repeated_for_a_while_with_the_same_messages() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let job = begun(&mut jobs, 1, now);
    jobs.add_message(job, "a");
    let status = jobs.poll(job, now).unwrap();
    assert_eq!((status.messages, status.end), (vec!["a".to_owned()], None));
    jobs.add_message(job, "b");
    jobs.end(job, Ok("done"), now);
    jobs.end(job, Err("late".to_owned()), now);
    assert_eq!(
        jobs.find_by_key(database(0), &1, now),
        Some((job, Stage::Done))
    );
    for after in [Duration::ZERO, REFETCH_TTL - SECOND] {
        let status = jobs.poll(job, now + after).unwrap();
        assert_eq!(status.messages, ["b"]);
        assert_eq!(status.end, Some(Ok("done")));
    }
    assert_eq!(
        jobs.find_by_key(database(0), &1, now),
        Some((job, Stage::Over))
    );
    assert_eq!(jobs.poll(job, now + REFETCH_TTL), None);
    let at = jobs.poll(job, now).unwrap().at;
    assert_eq!(jobs.named(database(0), &at, now), Some(job));
    assert_eq!(jobs.named(database(0), &at, now + REFETCH_TTL), None);
    assert_eq!(jobs.find_by_key(database(0), &1, now + REFETCH_TTL), None);
}

#[test]
fn second_job_of_a_database_waits_for_the_end_of_the_first() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let first = begun(&mut jobs, 1, now);
    let second = jobs.begin(database(0), 2, bookmark(), &SystemRandom, now);
    assert_eq!(second, Err(Busy));
    jobs.begin(database(1), 2, bookmark(), &SystemRandom, now)
        .unwrap();
    jobs.end(first, Err("no".to_owned()), now);
    assert_eq!(
        jobs.find_by_key(database(0), &1, now),
        Some((first, Stage::Over))
    );
    begun(&mut jobs, 2, now);
    assert!(jobs.is_running(database(0)));
    assert!(!jobs.runs(first));
}

#[test]
fn jobs_from_the_same_state_have_names_and_ends_of_their_own() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let first = begun(&mut jobs, 1, now);
    jobs.end(first, Ok("first"), now);
    let second = begun(&mut jobs, 1, now);
    jobs.end(second, Ok("second"), now);
    for (job, end) in [(first, "first"), (second, "second")] {
        let status = jobs.poll(job, now).unwrap();
        assert_eq!(status.end, Some(Ok(end)));
        assert_eq!(jobs.named(database(0), &status.at, now), Some(job));
        assert_eq!(jobs.named(database(1), &status.at, now), None);
    }
    assert_eq!(jobs.named(database(0), "elsewhere", now), None);
}

#[test]
fn unfetched_result_is_forgotten() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let job = begun(&mut jobs, 1, now);
    jobs.end(job, Ok("done"), now);
    assert_eq!(jobs.find_by_key(database(0), &1, now + RESULT_TTL), None);
    assert_eq!(jobs.poll(job, now + RESULT_TTL), None);
    jobs.begin(database(1), 1, bookmark(), &SystemRandom, now + RESULT_TTL)
        .unwrap();
    assert_eq!(jobs.find_by_key(database(0), &1, now), None);
}

#[test]
fn unfetched_results_are_bounded() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let ids: Vec<_> = (0..17)
        .map(|_| {
            let job = begun(&mut jobs, 1, now);
            jobs.end(job, Ok("done"), now);
            job
        })
        .collect();
    assert_eq!(jobs.poll(ids[0], now), None);
    assert!(jobs.poll(ids[1], now).is_some());
}

#[test]
fn job_whose_work_panics_ends() {
    let now = BootInstant::now();
    let jobs = Mutex::new(Jobs::default());
    let job = begun(&mut jobs.lock(), 1, now);
    let work = || {
        let _ended = OnDrop(|| jobs.lock().end(job, Err("broken".to_owned()), now));
        panic!("at work");
    };
    assert!(std::panic::catch_unwind(AssertUnwindSafe(work)).is_err());
    assert!(!jobs.lock().is_running(database(0)));
}

#[test]
fn unpolled_job_is_noticed() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let job = begun(&mut jobs, 1, now);
    assert!(!jobs.is_unpolled(job, SECOND, now + SECOND));
    assert!(jobs.is_unpolled(job, SECOND, now + 2 * SECOND));
    jobs.poll(job, now + 2 * SECOND);
    assert!(!jobs.is_unpolled(job, SECOND, now + 3 * SECOND));
}

#[test]
fn unread_messages_are_bounded() {
    let now = BootInstant::now();
    let mut jobs = Jobs::default();
    let job = begun(&mut jobs, 1, now);
    for number in 0..500 {
        jobs.add_message(job, number.to_string());
    }
    let status = jobs.poll(job, now).unwrap();
    assert_eq!(status.messages.len(), 100);
    assert_eq!(status.messages.last().unwrap(), "499");
}

fn slot(etag: u8, expires: BootInstant) -> UploadLink {
    UploadLink {
        database: database(0),
        etag: Etag([etag; 16]),
        expires,
    }
}

fn request(number: u8) -> RequestId {
    RequestId::from_bytes([number; 16])
}

#[test]
fn links_and_files_last_until_their_time() {
    let now = BootInstant::now();
    let (end, secret) = (now + SECOND, Secret([1; 16]));
    let mut links = Links::default();
    links.add_upload_link(secret, slot(1, end), now);
    let upload = Upload {
        file: "up",
        request: request(1),
        begun: None,
        retry: None,
        expires: end,
    };
    assert!(links.put(slot(1, end), upload.clone()));
    let download = Download {
        title: "shop.sql".to_owned(),
        file: "down",
        name: "x.sql".to_owned(),
        expires: end,
    };
    links.add_download(secret, download.clone());
    assert_eq!(links.slot(secret, now), Some(slot(1, end)));
    let etag = Etag([1; 16]);
    assert_eq!(links.upload(database(0), etag, now), Some(upload));
    assert_eq!(links.upload(database(1), etag, now), None);
    assert_eq!(links.download(secret, now), Some(download));
    assert_eq!(links.slot(secret, end), None);
    assert_eq!(links.upload(database(0), etag, end), None);
    assert_eq!(links.download(secret, end), None);
}

#[test]
fn second_upload_of_a_file_leaves_the_first_with_its_request() {
    let now = BootInstant::now();
    let slot = slot(1, now + SECOND);
    let mut links = Links::default();
    for number in 1..=2 {
        let upload = Upload {
            file: number,
            request: request(number),
            begun: None,
            retry: None,
            expires: slot.expires,
        };
        assert_eq!(links.put(slot, upload), number == 1);
    }
    let kept = links.upload(slot.database, slot.etag, now).unwrap();
    assert_eq!((kept.file, kept.request), (1, request(1)));
    links.remove(slot.database, slot.etag, request(2));
    assert!(links.upload(slot.database, slot.etag, now).is_some());
    links.remove(slot.database, slot.etag, request(1));
    assert!(links.upload(slot.database, slot.etag, now).is_none());
}

#[test]
fn file_whose_import_began_keeps_its_request_and_goes_before_that_is_forgotten() {
    let now = BootInstant::now();
    let slot = slot(1, now + 10 * RETRY_WINDOW);
    let mut links = Links::default();
    let upload = Upload {
        file: "up",
        request: request(1),
        begun: None,
        retry: None,
        expires: slot.expires,
    };
    assert!(links.put(slot, upload));
    let (of, etag) = (slot.database, slot.etag);
    for (named, after) in [(Some(request(2)), SECOND), (Some(request(3)), RETRY_WINDOW)] {
        let begun = links.begin(of, etag, named, now + after).unwrap();
        assert_eq!(begun.request, request(2));
        assert_eq!(begun.begun, Some(now + SECOND));
    }
    assert!(
        links
            .upload(of, etag, now + RETRY_WINDOW + SECOND)
            .is_none()
    );
}

#[test]
fn oldest_link_makes_room() {
    let now = BootInstant::now();
    let mut links = Links::<()>::default();
    let secret = |number: u16| {
        let mut bytes = [0; 16];
        bytes[..2].copy_from_slice(&number.to_be_bytes());
        Secret(bytes)
    };
    for number in 0..1025 {
        let expires = now + SECOND * (u32::from(number) + 1);
        links.add_upload_link(secret(number), slot(1, expires), now);
    }
    assert_eq!(links.slot(secret(0), now), None);
    assert!(links.slot(secret(1), now).is_some());
    assert!(links.slot(secret(1024), now).is_some());
}

#[test]
fn secrets_and_hashes_are_hex_of_one_length() {
    let text = "00ff00ff00ff00ff00ff00ff00ff00ff";
    assert_eq!(text.parse::<Etag>().unwrap().to_string(), text);
    let upper = text.to_uppercase();
    assert_eq!(upper.parse::<Secret>().unwrap().to_string(), text);
    for bad in ["", &text[1..], "+0ff00ff00ff00ff00ff00ff00ff00ff", "é"] {
        assert!(bad.parse::<Etag>().is_err(), "{bad}");
    }
    assert_eq!(format!("{:?}", Secret([1; 16])), "Secret(..)");
}

#[test]
fn link_needs_a_host() {
    let mut headers = HeaderMap::new();
    assert!(LinkBase::from_headers(&headers).is_err());
    headers.insert("host", "[::1]:8787".parse().unwrap());
    let link = LinkBase::from_headers(&headers).unwrap();
    assert_eq!(
        link.url(
            Purpose::Download,
            Secret([0xab; 16]),
            tidemark_protocol::placement::CellId::HOME
        ),
        format!(
            "http://[::1]:8787/tidemark/v1/downloads/{}",
            "ab".repeat(16)
        )
    );
}
