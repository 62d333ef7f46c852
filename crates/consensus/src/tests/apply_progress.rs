//! A node logs its progress while it applies a long log.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use tidemark_host::TempDir;

use super::harness::*;
use crate::types::{CellEntry, CommittedLeaderId, LogId};
use crate::*;

/// A state machine that takes two seconds to apply each batch.
struct Slow;

#[async_trait::async_trait]
impl Machine for Slow {
    async fn apply(&mut self, _entries: Vec<Committed>) -> Result<(), MachineError> {
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    fn persist(&mut self) -> Persisting {
        unreachable!("nobody asks for it")
    }

    async fn install(&mut self, _manifest: Bytes, _source: &str) -> Result<(), MachineError> {
        unreachable!("no peer has a state")
    }
}

#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl io::Write for Written {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn applying_that_takes_long_says_every_few_seconds_how_far_it_is() {
    let written = Written::default();
    let log = written.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(move || log.clone())
        .finish();
    let _here = tracing::subscriber::set_default(subscriber);
    let directory = TempDir::new().unwrap();
    let mut machine = state_machine(directory.path(), Slow);
    // A batch of 1,024 takes two seconds, so the five-second log interval elapses after the third and the sixth.
    let entries = (0..7 * 1024).map(|index| {
        let entry = CellEntry {
            log_id: LogId::new(CommittedLeaderId::new(1), index),
            payload: EntryPayload::Normal(command(index).into()),
        };
        Ok((entry, None))
    });
    machine.apply(stream::iter(entries)).await.unwrap();

    let written = String::from_utf8(written.0.lock().clone()).unwrap();
    let told: Vec<_> = written.lines().collect();
    assert_eq!(told.len(), 2, "{written}");
    for (line, index) in told.into_iter().zip([3071, 6143]) {
        let wanted = format!("applying the log, which takes a while from=0 index={index}");
        assert!(line.ends_with(&wanted), "{line}");
    }
}
