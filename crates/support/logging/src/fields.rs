//! Values for the fields of log lines.
//!
//! A value is a number, a boolean or a string, or any serializable value wrapped in [`json`]. Some field
//! names have a special meaning: `level`, `logger` and `caller` override the line's parts of the same name,
//! and the members of an object named `fields` become fields of the line.
//!
//! ```
//! use logging::fields::json;
//! # let urls = ["http://localhost:2379"];
//! tracing::info!("listen-client-urls" = json(&urls), "configuring client listeners");
//! ```

use std::fmt;

use serde::Serialize;

/// Prefixes the `Debug` output of a [`json`] value, so that the formatter inserts it unquoted. Neither JSON
/// nor any ordinary `Debug` output begins with this control character.
pub(crate) const JSON_MARK: char = '\u{1e}';

/// Marks a value that is to be logged as JSON.
pub fn json<T: Serialize + ?Sized>(value: &T) -> tracing::field::DebugValue<Json<'_, T>> {
    tracing::field::debug(Json(value))
}

pub struct Json<'a, T: ?Sized>(&'a T);

impl<T: Serialize + ?Sized> fmt::Debug for Json<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = serde_json::to_string(self.0).map_err(|_| fmt::Error)?;
        write!(f, "{JSON_MARK}{text}")
    }
}
