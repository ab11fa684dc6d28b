//! Responses with JSON.

use call_middleware::status;
use connections::response::{HttpResponse, typed};
use http::StatusCode;
use http::header::{CACHE_CONTROL, HeaderValue};
use json_gateway::ErrorResponse;
use tonic::Status;
use types::ErrorKind;

pub(crate) fn json(value: &impl serde::Serialize) -> HttpResponse {
    let body = serde_json::to_vec(value).expect("texts and numbers are JSON");
    typed(StatusCode::OK, "application/json", body)
}

pub(crate) fn refused_with(error: ErrorKind) -> HttpResponse {
    refused(&status(error))
}

/// An error response in the JSON gateway's format.
pub(crate) fn refused(status: &Status) -> HttpResponse {
    let refusal = ErrorResponse::new(status.code() as i32, status.message());
    let code = match ErrorKind::from_text(status.message()) {
        // Respond with 401, unlike the gateway's 400, because the request is valid and only lacks a login.
        Some(ErrorKind::UserEmpty | ErrorKind::AuthFailed) => StatusCode::UNAUTHORIZED,
        Some(ErrorKind::TooManyRequests) => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::from_u16(refusal.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
    };
    let mut response = typed(code, "application/json", refusal.body());
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
