//! `/health`, `/livez` and `/readyz`.
//!
//! `/health` reports whether clients can be served: there is no alarm, there is a leader, a read succeeds,
//! and the writes in progress complete. Otherwise the response names the first problem.
//!
//! `/livez` (would a restart help?) and `/readyz` (can this member serve requests?) are sets of named checks.
//! A request runs all checks of a set. Each check also has its own path.

use connections::response::{HttpResponse, PLAIN, method_not_allowed, text, typed};
use http::request::Parts;
use http::{Method, StatusCode};
use proto::etcdserverpb::AlarmType;
use tracing::warn;
use types::ErrorKind;

use super::Inner;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }
}

const LIVEZ: [Check; 1] = [Check::SerializableRead];
const READYZ: [Check; 4] =
    [Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

/// The checks that a path selects.
pub(crate) struct Checks {
    /// `livez` or `readyz`.
    set: &'static str,
    checks: Vec<Check>,
    /// Whether the path names a single check. If so, the query parameter `exclude` has no effect.
    is_single: bool,
}

/// The decoded query of a URL.
struct Query(Vec<(String, String)>);

impl Query {
    fn of(request: &Parts) -> Self {
        let query = request.uri.query().unwrap_or("");
        Query(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    fn first<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.all(key).next()
    }
}

pub(crate) fn unhealthy(reason: &str) -> HttpResponse {
    let reason = serde_json::Value::from(reason);
    let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
    text(StatusCode::SERVICE_UNAVAILABLE, body)
}

/// Formats the health reason for a member that is still waiting for `waits_for` before it serves clients.
pub(crate) fn starting(waits_for: &str) -> String {
    format!("STARTING: {waits_for}")
}

impl Inner {
    pub(super) async fn health(&self, request: &Parts) -> HttpResponse {
        if request.method != Method::GET {
            warn!("status-code" = 405, "/health error");
            return method_not_allowed();
        }
        let problem = self.health_problem(&Query::of(request)).await;
        let reasons: Vec<_> = problem.iter().cloned().chain(self.member.notices()).collect();
        let reason = reasons.join("; ");
        match problem {
            None => {
                self.metrics.server_health_success.inc();
                tracing::debug!("status-code" = 200, "/health OK");
                let reason = serde_json::Value::from(reason);
                typed(StatusCode::OK, PLAIN, format!("{{\"health\":\"true\",\"reason\":{reason}}}"))
            }
            Some(_) => {
                self.metrics.server_health_failures.inc();
                warn!("status-code" = 503, %reason, "serving /health false");
                unhealthy(&reason)
            }
        }
    }

    /// Returns the first reason why clients can't be served.
    async fn health_problem(&self, query: &Query) -> Option<String> {
        let name = |alarm: i32| AlarmType::try_from(alarm).map_or("UNKNOWN", |alarm| alarm.as_str_name());
        let alarms = self.member.alarms();
        let mut alarms = alarms.iter().map(|alarm| name(alarm.alarm));
        if let Some(alarm) = alarms.find(|alarm| !query.all("exclude").any(|excluded| excluded == *alarm)) {
            return Some(match alarm {
                "NOSPACE" | "CORRUPT" => format!("ALARM {alarm}"),
                _ => "ALARM UNKNOWN".into(),
            });
        }
        let serializable = query.first("serializable") == Some("true");
        if !serializable && let Some(waits_for) = self.member.waits_for() {
            return Some(starting(&waits_for));
        }
        if !serializable && self.member.leader().is_none() {
            return Some("RAFT NO LEADER".into());
        }
        let read = self.read(!serializable).await;
        read.err().map(|error| format!("RANGE ERROR:{error}"))
    }

    async fn read(&self, linearizable: bool) -> Result<(), ErrorKind> {
        tokio::time::timeout(self.request_timeout, self.member.probe(linearizable))
            .await
            .unwrap_or(Err(ErrorKind::Timeout))
    }

    /// Returns the checks for `/livez`, `/readyz`, or a path below them.
    pub(super) fn checks(&self, path: &str) -> Option<Checks> {
        let mut parts = path.strip_prefix('/')?.splitn(2, '/');
        let (set, checks) = match parts.next()? {
            "livez" => ("livez", &LIVEZ[..]),
            "readyz" => ("readyz", &READYZ[..]),
            _ => return None,
        };
        match parts.next() {
            None => Some(Checks { set, checks: checks.into(), is_single: false }),
            Some(name) => {
                let check = checks.iter().find(|check| check.name() == name)?;
                Some(Checks { set, checks: vec![*check], is_single: true })
            }
        }
    }

    pub(super) async fn run_checks(&self, checks: Checks, request: &Parts) -> HttpResponse {
        if request.method != Method::GET {
            warn!(path = request.uri.path(), "status-code" = 405, "Health request error");
            return method_not_allowed();
        }
        let query = Query::of(request);
        let Checks { set, mut checks, is_single } = checks;
        if !is_single {
            for name in query.all("exclude") {
                if !checks.iter().any(|check| check.name() == name) {
                    warn!(path = set, check = name, "unknown health check cannot be excluded");
                }
            }
            checks.retain(|check| !query.all("exclude").any(|name| name == check.name()));
        }
        let mut lines = String::new();
        let mut failed = false;
        for check in checks {
            let line = match self.run_check(set, check).await {
                Ok(()) => format!("[+]{} ok\n", check.name()),
                Err(error) => {
                    failed = true;
                    warn!(path = set, check = check.name(), %error, "Health check error");
                    format!("[-]{} failed: {error}\n", check.name())
                }
            };
            lines.push_str(&line);
        }
        match (failed, query.first("verbose").is_some()) {
            (true, _) => text(StatusCode::SERVICE_UNAVAILABLE, lines + "\n"),
            (false, true) => text(StatusCode::OK, lines + "ok\n"),
            (false, false) => text(StatusCode::OK, "ok\n"),
        }
    }

    /// Runs one check and records its result in the metrics.
    async fn run_check(&self, set: &str, check: Check) -> Result<(), String> {
        let result = match check {
            Check::DataCorruption => self.check_corruption(),
            Check::SerializableRead => self.read(false).await.map_err(|error| error.to_string()),
            Check::LinearizableRead => match self.member.waits_for() {
                Some(waits_for) => Err(starting(&waits_for)),
                None => self.read(true).await.map_err(|error| error.to_string()),
            },
            Check::NonLearner if self.member.is_learner() => Err("not supported for learner".into()),
            Check::NonLearner => Ok(()),
        };
        let status = if result.is_ok() { "success" } else { "error" };
        let labels = [set, check.name()];
        self.metrics.server_healthcheck.with(&labels).set(result.is_ok().into());
        self.metrics.server_healthchecks_total.with(&[set, check.name(), status]).inc();
        result
    }

    fn check_corruption(&self) -> Result<(), String> {
        let corrupt = i32::from(AlarmType::Corrupt);
        if self.member.alarms().iter().any(|alarm| alarm.alarm == corrupt) {
            Err("alarm activated: CORRUPT".into())
        } else {
            Ok(())
        }
    }
}
