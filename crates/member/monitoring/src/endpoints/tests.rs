//! Compares responses with those of a running etcd, for members in various states.

use call_middleware::access::passwords::LoginError;
use http::Request;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use settings::{Config, NameSet};
use types::{ErrorKind, MemberId};

use super::*;
use crate::member_status::RaftStatus;

/// A member in the state that a test needs.
#[derive(Clone)]
struct FakeMember {
    alarms: Vec<AlarmType>,
    leader: bool,
    learner: bool,
    users: bool,
    serializable: Result<(), ErrorKind>,
    linearizable: Result<(), ErrorKind>,
}

const HEALTHY: FakeMember = FakeMember {
    alarms: vec![],
    leader: true,
    learner: false,
    users: false,
    serializable: Ok(()),
    linearizable: Ok(()),
};

#[tonic::async_trait]
impl MemberStatus for FakeMember {
    fn alarms(&self) -> Vec<AlarmMember> {
        let alarm = |alarm: &AlarmType| AlarmMember { member_id: 1, alarm: (*alarm).into() };
        self.alarms.iter().map(alarm).collect()
    }

    fn leader(&self) -> Option<MemberId> {
        self.leader.then_some(MemberId(1))
    }

    fn is_learner(&self) -> bool {
        self.learner
    }

    async fn probe(&self, linearizable: bool) -> Result<(), ErrorKind> {
        if linearizable { self.linearizable } else { self.serializable }
    }

    fn cluster_version(&self) -> Option<String> {
        self.leader.then(|| "3.7.0".into())
    }

    fn storage_version(&self) -> Option<String> {
        self.leader.then(|| "3.7.0".into())
    }

    fn has_users(&self) -> bool {
        self.users
    }

    async fn raft_status(&self) -> Option<RaftStatus> {
        Some(RaftStatus { id: "1".into(), state: "StateLeader", ..Default::default() })
    }

    async fn identify_caller(&self, _: Port, _: Route, _: &Parts) -> Result<(Login, Principal), LoginError> {
        Ok((Login::Anonymous, Principal::default()))
    }

    async fn respond_as_keelson(&self, _: Route, _: &Parts, _: Grant) -> HttpResponse {
        not_found()
    }
}

fn endpoints(port: Port, member: FakeMember) -> HttpEndpoints {
    let config = Config::default();
    HttpEndpoints::new(port, Arc::new(member), Arc::new(Metrics::new(&config)), &config)
}

async fn send(
    endpoints: &HttpEndpoints,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
) -> HttpResponse {
    let mut request = Request::builder().method(method).uri(target);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    endpoints.respond(&request.body(()).unwrap().into_parts().0).await
}

async fn get(port: Port, member: FakeMember, target: &str) -> (u16, String) {
    status_and_body(send(&endpoints(port, member), "GET", target, &[]).await)
}

fn status_and_body(response: HttpResponse) -> (u16, String) {
    let status = response.status().as_u16();
    (status, String::from_utf8(response.into_body().to_vec()).unwrap())
}

fn header<'a>(response: &'a HttpResponse, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

fn ok(body: &str) -> (u16, String) {
    (200, body.into())
}

fn unavailable(body: &str) -> (u16, String) {
    (503, body.into())
}

#[tokio::test(flavor = "current_thread")]
async fn version_endpoint_is_on_client_and_peer_ports() {
    let decided = ok("{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"3.7.0\",\"storage\":\"3.7.0\"}");
    assert_eq!(get(Port::Client, HEALTHY, "/version").await, decided);
    assert_eq!(get(Port::Peer, HEALTHY, "/version").await, decided);
    assert_eq!(get(Port::Metrics, HEALTHY, "/version").await.0, 404);
    let early = ok("{\"etcdserver\":\"3.7.5\",\"etcdcluster\":\"not_decided\",\"storage\":\"unknown\"}");
    assert_eq!(get(Port::Client, FakeMember { leader: false, ..HEALTHY }, "/version").await, early);
    let response = send(&endpoints(Port::Client, HEALTHY), "GET", "/version", &[]).await;
    assert_eq!(header(&response, "content-type"), "application/json");
}

#[tokio::test(flavor = "current_thread")]
async fn http_ports_serve_only_their_endpoints() {
    for target in ["/health", "/livez", "/readyz", "/metrics"] {
        assert_eq!(get(Port::Client, HEALTHY, target).await.0, 200, "{target}");
        assert_eq!(get(Port::Metrics, HEALTHY, target).await.0, 200, "{target}");
        assert_eq!(get(Port::Peer, HEALTHY, target).await.0, 404, "{target}");
    }
    for target in ["/", "/nope", "/v2/keys", "/health/", "/readyz/nope", "/livez/non_learner", "/livez/"] {
        assert_eq!(
            get(Port::Client, HEALTHY, target).await,
            (404, "404 page not found\n".into()),
            "{target}"
        );
    }
    let response = send(&endpoints(Port::Metrics, HEALTHY), "GET", "/nope", &[]).await;
    assert_eq!(header(&response, "content-type"), "text/plain; charset=utf-8");
    assert_eq!(header(&response, "x-content-type-options"), "nosniff");
}

#[tokio::test(flavor = "current_thread")]
async fn http_endpoints_except_metrics_accept_only_get() {
    let endpoints = endpoints(Port::Client, HEALTHY);
    for (method, target) in
        [("POST", "/version"), ("HEAD", "/health"), ("PUT", "/livez"), ("POST", "/readyz/non_learner")]
    {
        let response = send(&endpoints, method, target, &[]).await;
        assert_eq!(header(&response, "allow"), "GET");
        assert_eq!(status_and_body(response), (405, "Method Not Allowed\n".into()), "{method} {target}");
    }
    assert_eq!(send(&endpoints, "POST", "/metrics", &[]).await.status(), 200);
}

#[tokio::test(flavor = "current_thread")]
async fn health_reports_the_first_problem() {
    assert_eq!(get(Port::Metrics, HEALTHY, "/health").await, ok("{\"health\":\"true\",\"reason\":\"\"}"));
    let full = FakeMember { alarms: vec![AlarmType::Nospace], ..HEALTHY };
    let no_space = unavailable("{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n");
    assert_eq!(get(Port::Client, full.clone(), "/health").await, no_space);
    assert_eq!(get(Port::Client, full.clone(), "/health?exclude=CORRUPT").await, no_space);
    assert_eq!(
        get(Port::Client, full.clone(), "/health?exclude=x&exclude=NOSPACE&serializable=true").await.0,
        200
    );
    let both = FakeMember { alarms: vec![AlarmType::Nospace, AlarmType::Corrupt], ..HEALTHY };
    let corrupt = unavailable("{\"health\":\"false\",\"reason\":\"ALARM CORRUPT\"}\n");
    assert_eq!(get(Port::Client, both, "/health?exclude=NOSPACE").await, corrupt);
}

#[tokio::test(flavor = "current_thread")]
async fn health_without_leader_passes_only_for_serializable_reads() {
    let without_leader = FakeMember { leader: false, linearizable: Err(ErrorKind::NoLeader), ..HEALTHY };
    let no_leader = unavailable("{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n");
    assert_eq!(get(Port::Client, without_leader.clone(), "/health").await, no_leader);
    assert_eq!(get(Port::Client, without_leader.clone(), "/health?serializable=1").await, no_leader);
    assert_eq!(get(Port::Client, without_leader, "/health?serializable=true").await.0, 200);
    let slow = FakeMember { linearizable: Err(ErrorKind::Timeout), ..HEALTHY };
    let timeout =
        unavailable("{\"health\":\"false\",\"reason\":\"RANGE ERROR:etcdserver: request timed out\"}\n");
    assert_eq!(get(Port::Client, slow, "/health").await, timeout);
}

#[tokio::test(flavor = "current_thread")]
async fn health_checks_list_results_if_verbose() {
    assert_eq!(get(Port::Metrics, HEALTHY, "/livez").await, ok("ok\n"));
    assert_eq!(get(Port::Metrics, HEALTHY, "/livez?verbose").await, ok("[+]serializable_read ok\nok\n"));
    assert_eq!(
        get(Port::Metrics, HEALTHY, "/readyz?verbose=").await,
        ok(
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n"
        )
    );
    assert_eq!(get(Port::Client, HEALTHY, "/readyz/linearizable_read").await, ok("ok\n"));
    assert_eq!(get(Port::Client, HEALTHY, "/livez?verbose&exclude=serializable_read").await, ok("ok\n"));
}

#[tokio::test(flavor = "current_thread")]
async fn health_checks_report_failures_with_reasons() {
    let failing = FakeMember {
        alarms: vec![AlarmType::Corrupt],
        learner: true,
        linearizable: Err(ErrorKind::NoLeader),
        ..HEALTHY
    };
    assert_eq!(
        get(Port::Metrics, failing.clone(), "/readyz").await,
        unavailable(
            "[-]data_corruption failed: alarm activated: CORRUPT\n[+]serializable_read ok\n\
             [-]linearizable_read failed: etcdserver: no leader\n\
             [-]non_learner failed: not supported for learner\n\n"
        )
    );
    let excluding =
        "/readyz?exclude=data_corruption&exclude=linearizable_read&exclude=non_learner&exclude=nope";
    assert_eq!(get(Port::Metrics, failing.clone(), excluding).await, ok("ok\n"));
    assert_eq!(
        get(Port::Metrics, failing.clone(), "/readyz/non_learner?exclude=non_learner").await,
        unavailable("[-]non_learner failed: not supported for learner\n\n")
    );
    assert_eq!(get(Port::Metrics, failing, "/livez").await, ok("ok\n"), "a restart would not help");
    let full = FakeMember { alarms: vec![AlarmType::Nospace], ..HEALTHY };
    assert_eq!(get(Port::Metrics, full, "/readyz").await, ok("ok\n"));
}

#[tokio::test(flavor = "current_thread")]
async fn health_results_are_counted_in_metrics() {
    let endpoints = endpoints(Port::Metrics, FakeMember { learner: true, ..HEALTHY });
    for target in ["/health", "/readyz", "/livez"] {
        send(&endpoints, "GET", target, &[]).await;
    }
    let (_, metrics) = status_and_body(send(&endpoints, "GET", "/metrics", &[]).await);
    for line in [
        "etcd_server_health_success 1",
        "etcd_server_healthcheck{name=\"non_learner\",type=\"readyz\"} 0",
        "etcd_server_healthcheck{name=\"serializable_read\",type=\"livez\"} 1",
        "etcd_server_healthchecks_total{name=\"non_learner\",status=\"error\",type=\"readyz\"} 1",
    ] {
        assert!(metrics.lines().any(|shown| shown == line), "{line}");
    }
}

#[tokio::test(flavor = "current_thread")]
async fn cors_headers_are_sent_only_if_the_flag_allows_the_origin() {
    let page = [("origin", "http://page.example")];
    let response = send(&endpoints(Port::Client, HEALTHY), "GET", "/metrics", &page).await;
    assert_eq!(header(&response, "access-control-allow-origin"), "");

    let client = open_to_all_pages();
    for target in ["/version", "/nope"] {
        let response = send(&client, "GET", target, &[]).await;
        assert_eq!(header(&response, "access-control-allow-origin"), "*");
        assert_eq!(header(&response, "access-control-allow-methods"), "POST, GET, OPTIONS, PUT, DELETE");
        assert_eq!(header(&response, "access-control-allow-headers"), "accept, content-type, authorization");
    }
    assert_eq!(status_and_body(send(&client, "OPTIONS", "/any/path", &[]).await), ok(""));
    for target in ["/keelson/insight", "/keelson/overview"] {
        let response = send(&client, "GET", target, &[]).await;
        assert_eq!(header(&response, "access-control-allow-origin"), "");
    }
    let metrics = send(&endpoints(Port::Metrics, HEALTHY), "OPTIONS", "/health", &[]).await;
    assert_eq!(metrics.status(), 405);
    assert_eq!(header(&metrics, "access-control-allow-origin"), "");
}

#[tokio::test(flavor = "current_thread")]
async fn cors_and_host_whitelist_restrict_http_requests() {
    let config = Config {
        cors: NameSet::parse("http://x.com:80"),
        host_whitelist: NameSet::parse("a,127.0.0.1"),
        ..Config::default()
    };
    let endpoints =
        HttpEndpoints::new(Port::Client, Arc::new(HEALTHY), Arc::new(Metrics::new(&config)), &config);
    let known = send(&endpoints, "GET", "/version", &[("host", "a:33"), ("origin", "http://x.com:80")]).await;
    assert_eq!(header(&known, "access-control-allow-origin"), "http://x.com:80");
    assert_eq!(header(&known, "vary"), "Origin");
    let other_origin =
        send(&endpoints, "GET", "/version", &[("host", "127.0.0.1"), ("origin", "http://y.com")]).await;
    assert_eq!(other_origin.status(), 200);
    assert_eq!(header(&other_origin, "access-control-allow-origin"), "");
    for headers in [&[("host", "evil.com:2379")][..], &[]] {
        let (status, body) = status_and_body(send(&endpoints, "OPTIONS", "/", headers).await);
        assert_eq!(status, 421);
        assert!(body.contains("--host-whitelist"));
    }
}

/// Endpoints that allow one origin and one host name, and where certificates can identify users.
fn guarded(member: FakeMember) -> HttpEndpoints {
    let mut config = Config {
        cors: NameSet::parse("http://good.example:80"),
        host_whitelist: NameSet::parse("good.host,127.0.0.1"),
        ..Config::default()
    };
    config.client_tls.client_cert_auth = true;
    HttpEndpoints::new(Port::Client, Arc::new(member), Arc::new(Metrics::new(&config)), &config)
}

/// The status code with which a request is rejected before it reaches the gateway, or 0 if it reaches the
/// gateway.
fn refusal(
    endpoints: &HttpEndpoints,
    method: &str,
    headers: &[(&str, &str)],
    client: Option<TlsClient>,
) -> u16 {
    let mut request = Request::builder().method(method).uri("/v3/kv/put");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let mut request = request.body(()).unwrap().into_parts().0;
    if let Some(client) = client {
        request.extensions.insert(client);
    }
    endpoints.refuse_gateway_request(&request).map_or(0, |response| response.status().as_u16())
}

const HOST: (&str, &str) = ("host", "good.host:2379");

#[test]
fn gateway_rejects_browser_requests_from_other_origins() {
    let endpoints = guarded(HEALTHY);
    for (headers, expected) in [
        // Clients other than browsers, such as curl, send no origin, whatever the content type is.
        (&[HOST][..], 0),
        (&[HOST, ("content-type", "application/x-www-form-urlencoded")], 0),
        (&[HOST, ("content-type", "text/plain")], 0),
        (&[HOST, ("origin", "http://good.example:80")], 0),
        (&[HOST, ("origin", "http://good.host:2379")], 0),
        (&[HOST, ("sec-fetch-site", "same-origin")], 0),
        (&[HOST, ("sec-fetch-site", "none")], 0),
        (&[HOST, ("origin", "http://evil.example")], 403),
        (&[HOST, ("origin", "http://evil.example"), ("content-type", "application/json")], 403),
        (&[HOST, ("origin", "http://evil.example"), ("sec-fetch-site", "same-origin")], 403),
        (&[HOST, ("origin", "null")], 403),
        (&[HOST, ("origin", "")], 403),
        (&[HOST, ("sec-fetch-site", "cross-site")], 403),
    ] {
        assert_eq!(refusal(&endpoints, "POST", headers, None), expected, "{headers:?}");
        // A websocket is opened with GET, and browsers allow that to pages of all origins.
        assert_eq!(refusal(&endpoints, "GET", headers, None), expected, "{headers:?}");
    }
    let evil = [HOST, ("origin", "http://evil.example")];
    assert_eq!(refusal(&endpoints, "OPTIONS", &evil, None), 200);
    assert_eq!(refusal(&open_to_all_pages(), "POST", &evil, None), 0);
}

fn open_to_all_pages() -> HttpEndpoints {
    let config = Config { cors: NameSet::parse("*"), ..Config::default() };
    HttpEndpoints::new(Port::Client, Arc::new(HEALTHY), Arc::new(Metrics::new(&config)), &config)
}

#[test]
fn gateway_accepts_no_web_page_by_default() {
    let endpoints = endpoints(Port::Client, HEALTHY);
    assert_eq!(refusal(&endpoints, "POST", &[("host", "any.name:2379")], None), 0);
    for (host, origin, expected) in [
        ("127.0.0.1:2379", "https://page.example", 403),
        ("localhost:2379", "http://localhost:8080", 403),
        ("127.0.0.1:2379", "null", 403),
        // The name of this page resolves to the server.
        ("page.example:2379", "http://page.example:2379", 403),
        // Websocket libraries name the server.
        ("10.0.0.7:2379", "http://10.0.0.7:2379", 0),
        ("localhost:2379", "http://localhost:2379/", 0),
    ] {
        for method in ["GET", "POST"] {
            let status = refusal(&endpoints, method, &[("host", host), ("origin", origin)], None);
            assert_eq!(status, expected, "{method} from {origin} to {host}");
        }
    }
}

#[test]
fn gateway_on_port_443_rejects_the_plain_pages_of_its_host() {
    let endpoints = endpoints(Port::Client, HEALTHY);
    for (host, origin, has_tls, expected) in [
        ("10.0.0.7", "http://10.0.0.7", true, 403),
        ("10.0.0.7", "https://10.0.0.7", true, 0),
        ("10.0.0.7:2379", "http://10.0.0.7:2379", true, 0),
        ("10.0.0.7", "http://10.0.0.7", false, 0),
        // A proxy has ended TLS.
        ("10.0.0.7", "https://10.0.0.7", false, 0),
    ] {
        let client = has_tls.then_some(TlsClient { common_name: None, selected_http2: false });
        let status = refusal(&endpoints, "POST", &[("host", host), ("origin", origin)], client);
        assert_eq!(status, expected, "from {origin} to {host}, TLS: {has_tls}");
    }
}

#[test]
fn gateway_rejects_plain_requests_for_unlisted_hosts() {
    let endpoints = guarded(HEALTHY);
    let evil = [("host", "evil.host:2379")];
    assert_eq!(refusal(&endpoints, "POST", &evil, None), 421);
    assert_eq!(refusal(&endpoints, "POST", &[("host", "127.0.0.1")], None), 0);
    assert_eq!(
        refusal(&endpoints, "POST", &evil, Some(TlsClient { common_name: None, selected_http2: false })),
        0
    );
}

#[test]
fn gateway_admits_named_certificates_if_auth_is_enabled() {
    let client = Some(TlsClient { common_name: Some("root".into()), selected_http2: false });
    let endpoints = guarded(FakeMember { users: true, ..HEALTHY });
    assert_eq!(refusal(&endpoints, "POST", &[HOST], client), 0);
}

#[tokio::test(flavor = "current_thread")]
async fn debug_vars_are_served_only_on_the_client_port() {
    let response = send(&endpoints(Port::Client, HEALTHY), "GET", "/debug/vars", &[]).await;
    assert_eq!(header(&response, "content-type"), "application/json; charset=utf-8");
    let (_, body) = status_and_body(response);
    let vars: serde_json::Map<String, serde_json::Value> = serde_json::from_str(&body).unwrap();
    let names: Vec<_> = vars.keys().collect();
    assert_eq!(names, ["cmdline", "file_descriptor_limit", "memstats", "raft.status"]);
    assert_eq!(vars["raft.status"]["raftState"], "StateLeader");
    let post = send(&endpoints(Port::Client, HEALTHY), "POST", "/debug/vars", &[]).await;
    assert_eq!(post.status(), 405);
    for port in [Port::Metrics, Port::Peer] {
        assert_eq!(get(port, HEALTHY, "/debug/vars").await.0, 404);
    }
}

#[tokio::test(flavor = "current_thread")]
async fn pprof_is_served_only_if_enabled() {
    assert_eq!(get(Port::Client, HEALTHY, "/debug/pprof/").await.0, 404);
    let config = Config { enable_pprof: true, ..Config::default() };
    let endpoints =
        HttpEndpoints::new(Port::Client, Arc::new(HEALTHY), Arc::new(Metrics::new(&config)), &config);
    for (page, status, text) in [
        ("", 200, "href='profile?seconds=30'"),
        ("cmdline", 200, env!("CARGO_CRATE_NAME")),
        ("symbol", 200, "num_symbols: 0\n"),
        ("heap", 404, "it describes Go's runtime"),
        ("nope", 404, "Unknown profile\n"),
    ] {
        let response = status_and_body(send(&endpoints, "GET", &format!("/debug/pprof/{page}"), &[]).await);
        assert_eq!(response.0, status, "{page}");
        assert!(response.1.contains(text), "{page}: {}", response.1);
    }
    for page in ["/debug/requests", "/debug/events", "/debug/"] {
        assert_eq!(send(&endpoints, "GET", page, &[]).await.status(), 404, "{page}");
    }
}
