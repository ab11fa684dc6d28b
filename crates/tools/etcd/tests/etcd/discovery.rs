//! Members that find each other through a discovery service. Both run the binary under test.

use proto::etcdserverpb::{MemberListRequest, RangeRequest};
use testkit::ports::Ports;
use testkit::server::MemberConfig;
use testkit::{Server, ensure, eventually, text};

use crate::json_cluster::ours;

/// A member that uses this discovery service. Its first endpoint is a port on which nothing listens.
fn member(name: &str, token: &str, service: &Server) -> Server {
    let ports = Ports::free();
    let endpoints = format!("127.0.0.1:{},{}", Ports::next(), service.endpoint());
    let flags = [format!("--discovery-token={token}"), format!("--discovery-endpoints={endpoints}")];
    Server::new(ours(), &flags, ports, MemberConfig::discovered(name, ports)).expect("a directory")
}

async fn set_size(service: &Server, token: &str, size: &str) {
    let key = format!("/_etcd/registry/{token}/_config/size");
    service.put(&key, size).await.expect("it is put");
}

/// Waits until this number of members have registered.
async fn registered(service: &Server, token: &str, count: usize) {
    eventually("members register", async || {
        let key = format!("/_etcd/registry/{token}/members").into();
        let all = RangeRequest { key, range_end: "\0".into(), ..Default::default() };
        let members = service.range(all).await.map_err(text)?.kvs;
        ensure(members.len() == count, &format!("{members:?}"))
    })
    .await
    .expect("they do");
}

/// Waits until a member has failed to start, and checks that it logged the reason.
async fn is_refused(member: &mut Server, reason: &str) {
    member.wait_for_failure().await.unwrap();
    assert!(member.has_logged(reason), "{}", member.log_end());
}

#[tokio::test]
async fn discovery_forms_a_cluster_although_members_and_service_restart() {
    let mut service = Server::start(ours(), &[]).await.unwrap();
    set_size(&service, "t", "3").await;
    service.kill();

    let [mut first, mut second, mut third] = ["m1", "m2", "m3"].map(|name| member(name, "t", &service));
    first.spawn().expect("it runs");
    first.wait_for_log(&["retry connecting to discovery service"]).await.unwrap();
    service.launch().await.expect("it serves again");
    registered(&service, "t", 1).await;
    first.wait_for_log(&["waiting for peers from discovery service"]).await.unwrap();
    service.kill();
    first.wait_for_log(&["\"reason\":\"watch for members\""]).await.unwrap();
    service.launch().await.expect("it serves again");

    second.spawn().expect("it runs");
    registered(&service, "t", 2).await;
    second.kill();
    third.spawn().expect("it runs");
    registered(&service, "t", 3).await;
    second.spawn().expect("it has kept its place");
    for member in [&mut first, &mut second, &mut third] {
        member.ready().await.expect("it serves");
    }

    let all = eventually("all have told their names", async || {
        let list = second.member_list(MemberListRequest { linearizable: true }).await.map_err(text)?;
        let mut names = Vec::from_iter(list.members.into_iter().map(|member| member.name));
        names.sort();
        if names == ["m1", "m2", "m3"] { Ok(()) } else { Err(format!("{names:?}")) }
    });
    all.await.expect("they have");
    first.put("key", "value").await.expect("it is put");
    assert_eq!(third.get("key").await.unwrap().unwrap(), "value");

    let mut fourth = member("m4", "t", &service);
    fourth.spawn().expect("it runs");
    is_refused(&mut fourth, "failed to bootstrap; discovery token was already used").await;
    assert!(fourth.has_logged("failed to join discovery cluster (discovery: cluster is full)"));
    registered(&service, "t", 3).await;

    service.kill();
    first.stop().await.expect("it stops");
    first.launch().await.expect("it needs the service no more");
    assert!(first.has_logged("discovery token is ignored since cluster already initialized"));
}

#[tokio::test]
async fn discovery_refuses_a_missing_or_invalid_cluster_size() {
    let service = Server::start(ours(), &[]).await.unwrap();
    set_size(&service, "bad", "three").await;
    for (token, reason) in [
        ("none", "failed to join discovery cluster (discovery: size key not found)"),
        ("bad", "failed to join discovery cluster (discovery: size key is bad)"),
    ] {
        let mut member = member("m1", token, &service);
        member.spawn().expect("it runs");
        is_refused(&mut member, reason).await;
    }
    let mut joining = member("m1", "none", &service);
    joining.member.joins = true;
    joining.spawn().expect("it runs");
    is_refused(&mut joining, "discovery URL should not be set when joining existing initial cluster").await;
}

#[tokio::test]
async fn discovery_refuses_two_members_with_the_same_name() {
    let service = Server::start(ours(), &[]).await.unwrap();
    set_size(&service, "t", "2").await;
    let mut members = ["same", "same"].map(|name| member(name, "t", &service));
    for member in &mut members {
        member.spawn().expect("it runs");
    }
    for member in &mut members {
        is_refused(member, "has two members named \\\"same\\\"").await;
    }
}
