//! Sends spans to a collector in batches, by OTLP over HTTP.
//!
//! No request waits for the collector. If it is slow or down, the queue fills and spans are dropped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use opentelemetry::trace::TracerProvider;
use opentelemetry::{KeyValue, global};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider,
};
use tidemark_net::Trust;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::config::Config;
use crate::data_directory::Identity;

/// The collector's endpoint for spans, relative to its base URL.
const PATH: &str = "/v1/traces";
/// The limit on queued spans. Further spans are dropped.
const QUEUE_MAX: usize = 8192;
/// Spans sent at a time: a few hundred KiB.
const BATCH_MAX: usize = 1024;
/// How long a span waits for a batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// How long a collector may take to accept a batch.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the process waits for the last spans when it ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The exporter of a node's spans.
#[derive(Debug)]
pub struct Telemetry {
    provider: SdkTracerProvider,
}

impl Telemetry {
    /// Starts the exporter, if a collector is configured. From then on the node reads and sends `traceparent`. This must be called
    /// within a Tokio runtime.
    pub fn open(config: &Config, identity: &Identity) -> anyhow::Result<Option<Self>> {
        let Some(endpoint) = &config.otlp_endpoint else {
            return Ok(None);
        };
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_backend_preconfigured(Trust::system().client_config())
            .timeout(EXPORT_TIMEOUT)
            .build()
            .context("make a client of the collector")?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_endpoint(format!("{}{PATH}", endpoint.trim_end_matches('/')))
            .with_timeout(EXPORT_TIMEOUT)
            .with_http_client(CollectorClient {
                client,
                runtime: Handle::current(),
                is_failing: AtomicBool::new(false),
            })
            .build()
            .with_context(|| format!("export spans to '{endpoint}'"))?;
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_MAX)
            .with_max_export_batch_size(BATCH_MAX)
            .with_scheduled_delay(BATCH_DELAY)
            .build();
        let batches = BatchSpanProcessor::builder(exporter).with_batch_config(batches);
        let resource = Resource::builder()
            .with_service_name("tidemark")
            .with_attributes([
                KeyValue::new("service.namespace", config.cluster.clone()),
                KeyValue::new("service.instance.id", identity.node.to_string()),
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("cloud.region", config.region.to_string()),
                KeyValue::new(
                    "tidemark.role",
                    format!("{:?}", identity.role).to_lowercase(),
                ),
            ])
            .build();
        // The service that began a trace decides whether all of its spans are kept, or none.
        let sampler = Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(config.otlp_ratio)));
        let provider = SdkTracerProvider::builder()
            .with_span_processor(batches.build())
            .with_sampler(sampler)
            .with_resource(resource)
            .build();
        global::set_text_map_propagator(TraceContextPropagator::new());
        Ok(Some(Self { provider }))
    }

    /// Returns the tracer that creates the spans.
    pub(crate) fn tracer(&self) -> SdkTracer {
        self.provider.tracer("tidemark")
    }

    /// Sends the remaining spans, within a deadline.
    pub async fn close(self) {
        let closing = spawn_blocking(move || self.provider.shutdown_with_timeout(FLUSH_TIMEOUT));
        match closing.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the last spans are lost"),
            Err(error) => tracing::warn!(%error, "the last spans are lost"),
        }
    }
}

/// Sends span batches to the collector. Requests are spawned on the node's Tokio runtime, as the exporter's thread has none.
#[derive(Debug)]
struct CollectorClient {
    client: reqwest::Client,
    runtime: Handle,
    /// Whether the last batch failed to arrive.
    is_failing: AtomicBool,
}

#[async_trait]
impl HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let client = self.client.clone();
        let sent = self.runtime.spawn(async move {
            let answer = client.execute(request.try_into()?).await?;
            let status = answer.status();
            let mut response = Response::new(answer.bytes().await?);
            *response.status_mut() = status;
            Ok::<_, reqwest::Error>(response)
        });
        let sent = sent.await?;
        let trouble = match &sent {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(response.status().to_string()),
            Err(error) => Some(error.to_string()),
        };
        // Log only the changes between failing and working.
        if self.is_failing.swap(trouble.is_some(), Ordering::Relaxed) != trouble.is_some() {
            match trouble {
                Some(trouble) => tracing::warn!(trouble, "spans do not reach the collector"),
                None => tracing::info!("spans reach the collector again"),
            }
        }
        Ok(sent?)
    }
}
