//! Reads the memory usage of a server from its metrics.

use super::context::Context;
use super::http;
use crate::failure::Failure;

const METRIC: &str = "process_resident_memory_bytes";

/// The resident memory of the server at the first endpoint, in bytes.
pub async fn resident(context: &Context) -> Result<f64, Failure> {
    let endpoints = context.endpoints().await?;
    let endpoint = endpoints.first().map_or("", String::as_str);
    let failed = |why: String| {
        Failure::error(format!("cannot read the memory of {endpoint} from its /metrics: {why}"))
    };
    let metrics = http::metrics(context, endpoint).await.map_err(failed)?;
    metrics.value(METRIC).ok_or_else(|| failed(format!("there is no {METRIC}")))
}
