//! `--debug`: prints the values of the flags and the events of the client to standard error.

use std::fmt;

use tracing::Event;
use tracing::field::Field;
use types::print::without_user;

use crate::arguments::Global;

/// Prints the global flags, and starts printing the log events of the crates `client` and `tls`.
pub fn start(global: &Global) {
    for (name, value) in flags(global) {
        crate::notes::print(format!("{name}={value}"));
    }
    cli::events::print(|it| it.target().starts_with("client") || it.target().starts_with("tls"), print_event);
}

/// Returns the values of the global flags under the names of their environment variables. Secrets are masked.
fn flags(global: &Global) -> Vec<(&'static str, String)> {
    let secret = |value: &str| match value {
        "" => String::new(),
        _ => "(not shown)".to_owned(),
    };
    let user = global.user.split(':').next().unwrap_or_default();
    let time = |time| types::go::duration(time).to_string();
    vec![
        ("ETCDCTL_AUTH_JWT_TOKEN", secret(&global.auth_jwt_token)),
        ("ETCDCTL_CACERT", global.cacert.clone()),
        ("ETCDCTL_CERT", global.cert.clone()),
        ("ETCDCTL_COMMAND_TIMEOUT", time(global.command_timeout)),
        ("ETCDCTL_DIAL_TIMEOUT", time(global.dial_timeout)),
        ("ETCDCTL_DISCOVERY_SRV", global.discovery_srv.clone()),
        ("ETCDCTL_DISCOVERY_SRV_NAME", global.discovery_srv_name.clone()),
        ("ETCDCTL_ENDPOINTS", format!("[{}]", without_user(&global.endpoints.join(",")))),
        ("ETCDCTL_HEX", global.hex.to_string()),
        ("ETCDCTL_INSECURE_DISCOVERY", global.insecure_discovery.to_string()),
        ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", global.insecure_skip_tls_verify.to_string()),
        ("ETCDCTL_INSECURE_TRANSPORT", global.insecure_transport.to_string()),
        ("ETCDCTL_KEEPALIVE_TIME", time(global.keepalive_time)),
        ("ETCDCTL_KEEPALIVE_TIMEOUT", time(global.keepalive_timeout)),
        ("ETCDCTL_KEY", global.key.clone()),
        ("ETCDCTL_MAX_RECV_BYTES", global.max_recv_bytes.to_string()),
        ("ETCDCTL_MAX_REQUEST_BYTES", global.max_request_bytes.to_string()),
        ("ETCDCTL_PASSWORD", secret(&global.password)),
        ("ETCDCTL_PASSWORD_FILE", secret(&global.password_file)),
        ("ETCDCTL_USER", user.to_owned()),
        ("ETCDCTL_WRITE_OUT", global.write_out.clone()),
    ]
}

fn print_event(event: &Event<'_>) {
    let mut text = String::new();
    // The message comes before the other fields.
    event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
        "message" => text.insert_str(0, &format!(" {value:?}")),
        name => text += &format!(" {name}={value:?}"),
    });
    let level = event.metadata().level().as_str().to_lowercase();
    crate::notes::print(format!("etcdctl: {level}:{text}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::OnlyGlobal;

    #[test]
    fn debug_prints_all_flags_without_secrets() {
        let words = ["--user=root:s3cret", "--password=s3cret", "--auth-jwt-token=s3cret"];
        let line: OnlyGlobal = crate::parse::line(["etcdctl"].iter().chain(&words).map(Into::into)).unwrap();
        let shown = flags(&line.global);
        assert!(shown.iter().all(|(_, value)| !value.contains("s3cret")));
        assert!(shown.contains(&("ETCDCTL_USER", "root".to_owned())));
        // All but --debug itself.
        let count = <OnlyGlobal as clap::CommandFactory>::command().get_arguments().count();
        assert_eq!(shown.len(), count - 1);
    }
}
