//! Imports, exports, and the file with which an embedded replica begins.

use hyper::Method;
use md5::{Digest as _, Md5};
use serde_json::{Value, json};
use tidemark_protocol::{FailureKind, RequestId};

use super::Client;
use super::past::bookmark_in;
use crate::api::{ApiError, ApiRequest, is_disk_fault, is_disk_full};
use crate::credentials::OWNER;
use crate::database::Database;
use crate::entrance::Reply;
use crate::judge::Image;
use crate::{Violation, ensure};

impl Client<'_> {
    /// Uploads statements as a file, and runs them. `import` is the request without its body's fields.
    ///
    /// An election loses the upload and the job. The outcome is then unknown, and the caller begins again under the same id.
    pub(super) async fn try_import(
        &self,
        url: &str,
        import: &ApiRequest,
        id: RequestId,
        statements: &[String],
    ) -> Result<Reply, ApiError> {
        let file = format!("-- {id}\n{};\n", statements.join(";\n"));
        let etag = json!(String::from_iter(
            Md5::digest(&file).iter().map(|byte| format!("{byte:02x}"))
        ));
        let action = |name: &str| {
            import
                .clone()
                .field("action", json!(name))
                .field("etag", etag.clone())
        };
        let mut job = self.send(url, &action("init")).await?.json["result"].take();
        if let Some(link) = job["upload_url"].as_str() {
            let upload = ApiRequest::new(Method::PUT, path_of(link), json!(file));
            self.send_next(&upload)
                .await
                .map_err(|_| ApiError::Silence)?;
            job = self
                .send_next(&action("ingest").field("filename", job["filename"].take()))
                .await?;
        }
        while job["status"] == "active" {
            job = self
                .send_next(&action("poll").field("current_bookmark", job["at_bookmark"].take()))
                .await?;
        }
        if let Some(bookmark) = job["result"].get("final_bookmark") {
            let bookmark = bookmark_in(bookmark).map_err(ApiError::Strange)?;
            return Ok(Reply::without_rows(bookmark));
        }
        let text = job["error"].as_str().unwrap_or_default();
        match text.contains("SQLITE_")
            && !is_disk_fault(text)
            && !is_disk_full(text)
            && !text.contains("SQLITE_INTERRUPT")
        {
            true => Ok(Reply::failed(text.to_owned())),
            false => Err(ApiError::Failed(FailureKind::Unknown, job.to_string())),
        }
    }

    /// Sends a further request of an import to any node. Whatever fails now leaves the import's outcome unknown.
    async fn send_next(&self, request: &ApiRequest) -> Result<Value, ApiError> {
        match self.send(&self.choose_node(None).await.url, request).await {
            Ok(mut answer) => Ok(answer.json["result"].take()),
            Err(strange @ ApiError::Strange(_)) => Err(strange),
            Err(error @ (ApiError::Failed(..) | ApiError::Nobody | ApiError::Silence)) => {
                Err(ApiError::Failed(FailureKind::Unknown, format!("{error:?}")))
            }
        }
    }

    /// Exports the newest state or a past one as SQL, and loads that into an empty database.
    pub(super) async fn export(&self, database: &Database, is_past: bool) -> Result<(), Violation> {
        let state = if is_past {
            self.past_state(database)
        } else {
            database.newest()
        };
        self.note(&format!(
            "{} is exported in state {}",
            database.name,
            state.seq()
        ));
        let begin = ApiRequest::post_to(
            &database.uuid,
            "export",
            json!({ "output_format": "polling" }),
        )
        .token(OWNER);
        let (begin, is_dump) = match is_past {
            true => (begin.at(&state.bookmark.to_string()), false),
            false => (begin, self.random.one_in(2)),
        };
        let attempt = async |url: &str| {
            if is_dump {
                let dump = ApiRequest::download(format!("/db/{}/dump", database.uuid));
                return self
                    .send(
                        url,
                        &dump.bookmark(&state.bookmark.to_string()).token(OWNER),
                    )
                    .await;
            }
            let mut job = self.send(url, &begin).await?.json["result"].take();
            while job["status"] == "active" {
                let poll = begin
                    .clone()
                    .field("current_bookmark", job["at_bookmark"].take());
                job = self.send(url, &poll).await?.json["result"].take();
            }
            // An election or a move loses the job and its file.
            let lost = |text: String| ApiError::Failed(FailureKind::Unavailable, text);
            let Some(link) = job["result"]["signed_url"].as_str() else {
                let is_gap = is_past
                    && job["error"]
                        .as_str()
                        .is_some_and(|it| it.contains("history"));
                return Err(if is_gap {
                    ApiError::Failed(FailureKind::Gone, job.to_string())
                } else {
                    lost(job.to_string())
                });
            };
            let file = self.send(url, &ApiRequest::download(path_of(link))).await;
            file.map_err(|error| lost(format!("{error:?}")))
        };
        let file = match self.settle(None, attempt).await?.result {
            Err(refusal) if is_past => return self.check_gap(refusal),
            result => result?.body,
        };
        let loaded = self.run.judge.open(&Image::default());
        // As in an import, a child may come before its parent.
        let script = format!(
            "PRAGMA foreign_keys = OFF; {}",
            String::from_utf8_lossy(&file)
        );
        loaded
            .run_script(&script)
            .map_err(|error| format!("the export cannot be loaded: {error}\n{script:.3000}"))?;
        let compared = self.run.judge.compare_export(&loaded.image(), &state.image);
        compared.map_err(|difference| format!("the export differs: {difference}"))
    }

    pub(super) async fn pull(&self, database: &Database) -> Result<(), Violation> {
        self.note(&format!(
            "{} is pulled by an embedded replica",
            database.name
        ));
        let attempt = async |url: &str| {
            let info = ApiRequest::read(format!("/db/{}/info", database.uuid)).token(OWNER);
            let generation = self.send(url, &info).await?.json["current_generation"].take();
            let file = ApiRequest::download(format!("/db/{}/export/{generation}", database.uuid));
            self.send(url, &file.token(OWNER)).await
        };
        let file = match self.settle(None, attempt).await?.result {
            // A node that lags may not know the database yet.
            Err(refusal) if refusal.kind == FailureKind::NoDatabase => return Ok(()),
            result => Image::of_file(result?.body.to_vec()),
        };
        let is_known = database
            .states_from(0)
            .iter()
            .rev()
            .any(|it| self.run.judge.compare(&file, &it.image).is_ok());
        let difference = || self.run.judge.compare(&file, &database.newest().image);
        ensure!(
            is_known,
            "an embedded replica gets a state that the database has never had: {:?}",
            difference()
        );
        Ok(())
    }
}

/// Returns the path of a link. Every node passes a link on to the one that has made it.
fn path_of(link: &str) -> String {
    link.find("/tidemark/")
        .map_or(link, |at| &link[at..])
        .to_owned()
}
