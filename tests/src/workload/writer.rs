//! A writer: one value after another.

use tidemark_client::Client;

use super::ClientState;
use super::worker::Worker;

/// Writes until the workload stops: through `own`, or a client picked anew for each try.
pub(super) async fn run(mut worker: Worker, own: Option<Client>) -> ClientState {
    while !worker.stopped() {
        let value = worker.value();
        worker.write(own.as_ref(), None, value).await;
        worker.rest().await;
    }
    worker.carried
}
