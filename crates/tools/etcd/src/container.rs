//! What the server does for container images: their health check, and the checks for settings and volumes
//! that were meant for another image.

pub mod bitnami;
pub mod default_data_dir;
pub mod healthcheck;
mod volume;
