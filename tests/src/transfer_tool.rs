//! Imports and exports by the requests that D1's tools send.

use md5::{Digest, Md5};
use reqwest::Method;
use serde_json::{Value, json};

use crate::api::Api;
use crate::node::Node;

/// Imports and exports through one node.
#[derive(Debug)]
pub struct TransferTool {
    /// The API of the node.
    pub api: Api,
    base: String,
}

impl TransferTool {
    /// Creates a tool that uses `node`.
    pub fn at(node: &Node) -> Self {
        Self {
            api: node.api(),
            base: node.url(),
        }
    }

    /// Creates a tool that uses a proxy. `base` is the URL of `api`.
    pub fn through(api: Api, base: String) -> Self {
        Self { api, base }
    }

    /// Sends one request of an import or export, and returns its result.
    pub async fn ask(&self, database: &str, operation: &str, body: Value) -> Value {
        let path = Api::path(&format!("{database}/{operation}"));
        let headers = [("content-type", "application/json")];
        let sent = self
            .api
            .send(Method::POST, &path, &headers, body.to_string());
        let reply = sent.await.expect("the node answers");
        assert_eq!(reply.status, 200, "{body}: {}", reply.text);
        reply.json["result"].clone()
    }

    /// Polls until the job has ended, and returns the last answer.
    async fn ended(&self, database: &str, operation: &str, first: Value) -> Value {
        let mut answer = first;
        while answer["status"] == "active" {
            let at = &answer["at_bookmark"];
            let body =
                json!({ "action": "poll", "output_format": "polling", "current_bookmark": at });
            answer = self.ask(database, operation, body).await;
        }
        answer
    }

    /// Polls until the job has succeeded, and returns its result.
    async fn complete(&self, database: &str, operation: &str, first: Value) -> Value {
        let answer = self.ended(database, operation, first).await;
        assert_eq!(answer["status"], "complete", "{operation}: {answer}");
        answer["result"].clone()
    }

    fn path<'u>(&self, url: &'u Value) -> &'u str {
        let url = url.as_str().expect("a link");
        url.strip_prefix(&self.base).expect("it leads back")
    }

    /// Imports SQL. Panics if the import fails.
    pub async fn import(&self, database: &str, text: &str) -> Value {
        let first = self.begin_import(database, text).await;
        self.complete(database, "import", first).await
    }

    /// Returns the last answer of an import that may fail.
    pub async fn try_import(&self, database: &str, text: &str) -> Value {
        let first = self.begin_import(database, text).await;
        self.ended(database, "import", first).await
    }

    /// Starts an import, and returns the answer that comes within its first second.
    pub async fn begin_import(&self, database: &str, text: &str) -> Value {
        self.begin_file(database, text.as_bytes(), Value::Null)
            .await
    }

    /// Returns the last answer of an import of any file. `source` describes it for the node's converter, or is null.
    pub async fn try_import_file(&self, database: &str, file: &[u8], source: Value) -> Value {
        let first = self.begin_file(database, file, source).await;
        self.ended(database, "import", first).await
    }

    /// Uploads a file, and returns the request that would import it.
    pub async fn upload(&self, database: &str, file: &[u8]) -> Value {
        let hash: [u8; 16] = Md5::digest(file).into();
        let etag = format!("{:032x}", u128::from_be_bytes(hash));
        let init = json!({ "action": "init", "etag": etag });
        let invited = self.ask(database, "import", init).await;
        let path = self.path(&invited["upload_url"]);
        let put = self.api.send(Method::PUT, path, &[], file.to_owned());
        let put = put.await.expect("the node answers");
        assert_eq!(put.status, 200, "{}", put.text);
        json!({ "action": "ingest", "etag": etag, "filename": invited["filename"] })
    }

    async fn begin_file(&self, database: &str, file: &[u8], source: Value) -> Value {
        let mut ingest = self.upload(database, file).await;
        ingest["source"] = source;
        self.ask(database, "import", ingest).await
    }

    /// Exports a database as SQL.
    pub async fn export(&self, database: &str) -> String {
        let begin = json!({ "output_format": "polling", "dump_options": {} });
        self.export_with(database, begin).await
    }

    /// Returns the text of the export that this request begins.
    pub async fn export_with(&self, database: &str, begin: Value) -> String {
        let first = self.ask(database, "export", begin).await;
        let result = self.complete(database, "export", first).await;
        let got = self.api.get(self.path(&result["signed_url"])).await;
        let got = got.expect("the node answers");
        assert_eq!(got.status, 200, "{}", got.text);
        got.text
    }
}
