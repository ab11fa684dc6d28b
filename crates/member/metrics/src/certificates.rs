//! The validity of the certificates that a member has loaded from files.

use crate::Text;

impl Text {
    /// Adds the validity of the certificate that ends first in the file of `flag`. Alerts need the start too,
    /// because a certificate that is renewed daily is always near its end.
    pub fn add_certificate(&mut self, flag: &str, not_before: i64, not_after: i64) {
        self.with_label("flag", flag, |out| {
            let help = "The end of the certificate that ends first in this flag's file, as Unix time.";
            out.family("keelson_certificate_end_time_seconds", "gauge", help);
            out.sample(not_after as f64);

            let help = "The start of the certificate that ends first in this flag's file, as Unix time.";
            out.family("keelson_certificate_start_time_seconds", "gauge", help);
            out.sample(not_before as f64);
        });
    }
}
