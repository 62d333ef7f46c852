//! A file of SQL, run where it lies.

use std::fs::File;

use tidemark_engine::{SqlFile, SqlFileError};
use tidemark_host::{Deadline, on_thread};
use tidemark_protocol::node::{Answer, Import};
use tidemark_protocol::{Bookmark, Delivered, Failure, FailureKind};
use tokio::time::{Instant, timeout_at};

use crate::cell::Primary;
use crate::failures::{deadline, not_leading};

impl Primary {
    pub(super) async fn import_file(&self, import: Import) -> Result<Answer, Failure> {
        let Import {
            database,
            file,
            request,
            deadline: limit,
            rights,
        } = import;
        let expires = Instant::now() + limit;
        let prepared = async {
            let term = self.leading_soon().await?;
            let catalogue = self.catalogue().ok_or_else(not_leading)?;
            let line = self.listed_line(&catalogue, database, expires).await?;
            let file = self.open_sql(file).await?;
            Ok::<_, Failure>((term, catalogue, line, file))
        };
        let prepared = timeout_at(expires, prepared).await;
        let (term, catalogue, line, file) = prepared.map_err(|_| deadline(limit))??;
        let written = line
            .import(file, rights, request, term, (limit, expires))
            .await?;
        // What a file without any write was told may be of a leadership that is over.
        if !written.wrote
            && !self
                .leads_in_time(term, Deadline { expires, limit })
                .await?
        {
            return Err(not_leading());
        }
        Ok(Answer {
            results: written.rendered.results,
            bookmark: Bookmark::issue(catalogue.bookmark_key(), database, written.position),
            repeated: written.repeated,
            tally: written.rendered.tally,
            connection: written.rendered.connection,
            delivered: Delivered::default(),
        })
    }

    /// Reads all of it once.
    async fn open_sql(&self, file: File) -> Result<SqlFile, Failure> {
        let opened = on_thread(&*self.environment.threads, || SqlFile::open(file)).await;
        let opened = opened.unwrap_or_else(|| {
            let panicked = std::io::Error::other("the thread that read it panicked");
            Err(panicked.into())
        });
        opened.map_err(|error| {
            let kind = match &error {
                SqlFileError::Encoding { .. } => FailureKind::BadRequest,
                SqlFileError::Io(_) => FailureKind::Internal,
            };
            Failure::new(kind, error.to_string())
        })
    }
}
