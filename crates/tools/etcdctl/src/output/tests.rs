//! Compares our output with what etcdctl 3.5.30 printed for the same responses.

use std::time::Duration;

use proto::authpb::{Permission, permission};
use proto::etcdserverpb::{self as pb, response_op::Response};
use proto::mvccpb::{Event, KeyValue};

use super::*;

const LEASE: i64 = 5_737_201_223_156_026_641;

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader {
        cluster_id: 14_064_829_369_057_666_914,
        member_id: 7_234_835_788_977_491_870,
        revision,
        raft_term: 2,
    })
}

fn pair(key: &'static str, value: &'static str, revisions: [i64; 3]) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: value.into(),
        create_revision: revisions[0],
        mod_revision: revisions[1],
        version: revisions[2],
        lease: 0,
    }
}

fn style(format: Format) -> Style {
    Style { format, hex: false, values_only: false }
}

fn shown(output: &Output, style: Style) -> String {
    match style.render(output) {
        Ok(bytes) => String::from_utf8(bytes).expect("text"),
        Err(failure) => format!("{}: {}", failure.status, failure.text),
    }
}

fn put() -> Output {
    Output::Put(pb::PutResponse { header: header(3), prev_kv: Some(pair("k", "<v>&\"", [2, 2, 1])) })
}

fn get() -> Output {
    Output::Get(pb::RangeResponse {
        header: header(3),
        kvs: vec![pair("k", "2", [2, 3, 2])],
        count: 1,
        more: false,
    })
}

fn txn() -> Output {
    let inner = Some(pb::ResponseHeader { revision: 5, ..Default::default() });
    let responses = [
        Response::ResponsePut(pb::PutResponse { header: inner, prev_kv: None }),
        Response::ResponseRange(pb::RangeResponse {
            header: inner,
            kvs: vec![pair("a", "1", [5, 5, 1])],
            count: 1,
            more: false,
        }),
        Response::ResponseDeleteRange(pb::DeleteRangeResponse { header: inner, ..Default::default() }),
    ];
    Output::Txn(pb::TxnResponse {
        header: header(5),
        succeeded: true,
        responses: responses
            .into_iter()
            .map(|response| pb::ResponseOp { response: Some(response) })
            .collect(),
    })
}

fn watch() -> Output {
    Output::Watch(pb::WatchResponse {
        header: header(7),
        events: vec![
            Event {
                r#type: 0,
                kv: Some(pair("a", "1", [5, 6, 2])),
                prev_kv: Some(pair("a", "0", [5, 5, 1])),
            },
            Event { r#type: 1, kv: Some(pair("a", "", [0, 7, 0])), prev_kv: None },
        ],
        ..Default::default()
    })
}

fn time_to_live(ttl: i64, keys: &[&'static str]) -> Output {
    let output = pb::LeaseTimeToLiveResponse {
        header: header(8),
        id: LEASE,
        ttl,
        granted_ttl: if ttl < 0 { 0 } else { 100 },
        keys: keys.iter().map(|key| (*key).into()).collect(),
    };
    Output::TimeToLive(output, !keys.is_empty())
}

fn members() -> Output {
    Output::MemberList(pb::MemberListResponse {
        header: header(0),
        members: vec![pb::Member {
            id: 7_234_835_788_977_491_870,
            name: "default".into(),
            peer_ur_ls: vec!["http://127.0.0.1:24001".into()],
            client_ur_ls: vec!["http://127.0.0.1:24000".into()],
            is_learner: false,
            promote_when_ready: false,
        }],
    })
}

fn role() -> Output {
    use permission::Type::{Read, Readwrite, Write};
    let permission = |kind: permission::Type, key: &'static str, range_end: &'static str| Permission {
        perm_type: kind as i32,
        key: key.into(),
        range_end: range_end.into(),
    };
    let perm = vec![
        permission(Read, "a", "b"),
        permission(Write, "b", "c"),
        permission(Write, "x", ""),
        permission(Readwrite, "d", "\0"),
    ];
    Output::RoleGet("r".into(), pb::AuthRoleGetResponse { header: header(9), perm })
}

#[test]
fn json_output_matches_go() {
    const HEADER: &str = r#"{"cluster_id":14064829369057666914,"member_id":7234835788977491870,"#;
    let json = |output: &Output| shown(output, style(Format::Json)).replace(HEADER, "H{");
    let expected = [
        (
            put(),
            r#"{"header":H{"revision":3,"raft_term":2},"prev_kv":{"key":"aw==","create_revision":2,"mod_revision":2,"version":1,"value":"PHY+JiI="}}"#,
        ),
        (
            get(),
            r#"{"header":H{"revision":3,"raft_term":2},"kvs":[{"key":"aw==","create_revision":2,"mod_revision":3,"version":2,"value":"Mg=="}],"count":1}"#,
        ),
        (
            txn(),
            r#"{"header":H{"revision":5,"raft_term":2},"succeeded":true,"responses":[{"Response":{"response_put":{"header":{"revision":5}}}},{"Response":{"response_range":{"header":{"revision":5},"kvs":[{"key":"YQ==","create_revision":5,"mod_revision":5,"version":1,"value":"MQ=="}],"count":1}}},{"Response":{"response_delete_range":{"header":{"revision":5}}}}]}"#,
        ),
        (
            watch(),
            r#"{"Header":H{"revision":7,"raft_term":2},"Events":[{"kv":{"key":"YQ==","create_revision":5,"mod_revision":6,"version":2,"value":"MQ=="},"prev_kv":{"key":"YQ==","create_revision":5,"mod_revision":5,"version":1,"value":"MA=="}},{"type":1,"kv":{"key":"YQ==","mod_revision":7}}],"CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":""}"#,
        ),
        (
            Output::Watch(pb::WatchResponse { header: header(7), ..Default::default() }),
            r#"{"Header":H{"revision":7,"raft_term":2},"Events":null,"CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":""}"#,
        ),
        (
            time_to_live(99, &["b"]),
            r#"H{"revision":8,"raft_term":2,"id":5737201223156026641,"ttl":99,"granted-ttl":100,"keys":["Yg=="]}"#,
        ),
        (
            time_to_live(-1, &[]),
            r#"H{"revision":8,"raft_term":2,"id":5737201223156026641,"ttl":-1,"granted-ttl":0,"keys":null}"#,
        ),
        (
            members(),
            r#"{"header":H{"raft_term":2},"members":[{"ID":7234835788977491870,"name":"default","peerURLs":["http://127.0.0.1:24001"],"clientURLs":["http://127.0.0.1:24000"]}]}"#,
        ),
        (
            role(),
            r#"{"header":H{"revision":9,"raft_term":2},"perm":[{"key":"YQ==","range_end":"Yg=="},{"permType":1,"key":"Yg==","range_end":"Yw=="},{"permType":1,"key":"eA=="},{"permType":2,"key":"ZA==","range_end":"AA=="}]}"#,
        ),
    ];
    for (output, text) in expected {
        assert_eq!(json(&output), format!("{text}\n"), "{output:?}");
    }
}

#[test]
fn json_output_has_hexadecimal_member_ids_with_hex() {
    let hex = Style { hex: true, ..style(Format::Json) };
    assert_eq!(
        shown(&members(), hex),
        concat!(
            r#"{"header":{"cluster_id":"c3304fcae129e762","member_id":"64674cd17a494f9e","raft_term":2},"#,
            r#""members":[{"ID":"64674cd17a494f9e","name":"default","peerURLs":["http://127.0.0.1:24001"],"#,
            r#""clientURLs":["http://127.0.0.1:24000"]}]}"#,
            "\n"
        )
    );
    assert_eq!(shown(&get(), hex), shown(&get(), style(Format::Json)));
}

#[test]
fn simple_output_matches_etcd() {
    let expected = [
        (put(), "OK\nk\n<v>&\"\n"),
        (get(), "k\n2\n"),
        (txn(), "SUCCESS\n\nOK\n\na\n1\n\n0\n"),
        (watch(), "PUT\na\n0\na\n1\nDELETE\na\n\n"),
        (
            time_to_live(99, &["b", "c"]),
            "lease 4f9ea21d8f26cd11 granted with TTL(100s), remaining(99s), attached keys([b c])\n",
        ),
        (time_to_live(-1, &[]), "lease 4f9ea21d8f26cd11 already expired\n"),
        (
            members(),
            "64674cd17a494f9e, started, default, http://127.0.0.1:24001, http://127.0.0.1:24000, false\n",
        ),
        (
            role(),
            "Role r\nKV Read:\n\t[a, b) (prefix a)\n\t[d, <open ended>\nKV Write:\n\t[b, c) (prefix b)\n\tx\n\
             \t[d, <open ended>\n",
        ),
    ];
    for (output, text) in expected {
        assert_eq!(shown(&output, style(Format::Simple)), text, "{output:?}");
    }
    let hex = Style { hex: true, ..style(Format::Simple) };
    assert_eq!(shown(&get(), hex), "\\x6b\n\\x32\n");
    let values = Style { values_only: true, ..style(Format::Simple) };
    assert_eq!(shown(&get(), values), "2\n");
}

#[test]
fn member_add_prints_variables_for_new_member() {
    let member = |id, name: &str, url: &str| pb::Member {
        id,
        name: name.into(),
        peer_ur_ls: vec![url.into()],
        ..Default::default()
    };
    let new = member(0xab, "", "http://b:2380");
    let output = pb::MemberAddResponse {
        header: header(0),
        member: Some(new.clone()),
        members: vec![member(1, "a", "http://a:2380"), new],
    };
    assert_eq!(
        shown(&Output::MemberAdd("b".into(), output), style(Format::Simple)),
        "Member               ab added to cluster c3304fcae129e762\n\n\
         ETCD_NAME=\"b\"\n\
         ETCD_INITIAL_CLUSTER=\"a=http://a:2380,b=http://b:2380\"\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://b:2380\"\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
    );
}

#[test]
fn fields_output_has_a_line_per_field() {
    const HEADER: &str = "\"ClusterID\" : 14064829369057666914\n\"MemberID\" : 7234835788977491870\n";
    let fields = |output: &Output| shown(output, style(Format::Fields)).replace(HEADER, "H\n");
    let expected = [
        (
            get(),
            "H\n\"Revision\" : 3\n\"RaftTerm\" : 2\n\"Key\" : \"k\"\n\"CreateRevision\" : 2\n\"ModRevision\" \
             : 3\n\
             \"Version\" : 2\n\"Value\" : \"2\"\n\"Lease\" : 0\n\"More\" : false\n\"Count\" : 1\n",
        ),
        (
            put(),
            "H\n\"Revision\" : 3\n\"RaftTerm\" : 2\n\"PrevKey\" : \"k\"\n\"PrevCreateRevision\" : 2\n\
             \"PrevModRevision\" : 2\n\"PrevVersion\" : 1\n\"PrevValue\" : \"<v>&\\\"\"\n\"PrevLease\" : 0\n",
        ),
        (
            members(),
            "H\n\"RaftTerm\" : 2\n\"ID\" : 7234835788977491870\n\"Name\" : \"default\"\n\
             \"PeerURL\" : \"http://127.0.0.1:24001\"\n\"ClientURL\" : \"http://127.0.0.1:24000\"\n\
             \"IsLearner\" : false\n\n",
        ),
    ];
    for (output, text) in expected {
        assert_eq!(fields(&output), text, "{output:?}");
    }
    let role = fields(&role());
    assert!(role.contains("\"PermType\" :  READ\n\"Key\" : \"a\"\n\"RangeEnd\" : \"b\"\n"));
    assert!(role.ends_with("\"Key\" : \"d\"\n\"RangeEnd\" : \"\\x00\"\n"));
}

#[test]
fn table_output_centres_header_and_right_aligns_rows() {
    assert_eq!(
        shown(&members(), style(Format::Table)),
        "\
┌──────────────────┬─────────┬─────────┬────────────────────────┬────────────────────────┬────────────┐
│        ID        │ STATUS  │  NAME   │       PEER ADDRS       │      CLIENT ADDRS      │ IS LEARNER │
├──────────────────┼─────────┼─────────┼────────────────────────┼────────────────────────┼────────────┤
│ 64674cd17a494f9e │ started │ default │ http://127.0.0.1:24001 │ http://127.0.0.1:24000 │      false │
└──────────────────┴─────────┴─────────┴────────────────────────┴────────────────────────┴────────────┘
"
    );
}

#[test]
fn unsupported_output_formats_are_refused() {
    let users = Output::UserList(pb::AuthUserListResponse::default());
    let refused = |format| shown(&users, style(format));
    assert_eq!(refused(Format::Fields), "4: fields not supported as output format");
    assert_eq!(refused(Format::Table), "4: table not supported as output format");
    let health = Output::Health(Vec::new());
    assert_eq!(shown(&health, style(Format::Protobuf)), "4: protobuf not supported as output format");
}

#[test]
fn simple_health_output_lists_only_healthy_endpoints() {
    let healthy = Health { endpoint: "a:1".into(), error: None, took: Duration::from_micros(1839) };
    let unhealthy =
        Health { endpoint: "b:1".into(), error: Some("why".into()), took: Duration::from_secs(5) };
    let both = Output::Health(vec![healthy, unhealthy]);
    assert_eq!(
        shown(&both, style(Format::Simple)),
        "a:1 is healthy: successfully committed proposal: took = 1.839ms\n"
    );
    assert_eq!(
        shown(&both, style(Format::Json)),
        "[{\"endpoint\":\"a:1\",\"health\":true,\"took\":\"1.839ms\"},\
         {\"endpoint\":\"b:1\",\"health\":false,\"took\":\"5s\",\"error\":\"why\"}]\n"
    );
}

#[test]
fn yaml_output_shows_keys_and_values_as_text() {
    let mut output = pb::RangeResponse {
        header: header(3),
        kvs: vec![pair("a b", "yes", [2, 3, 2])],
        count: 1,
        more: false,
    };
    output.kvs[0].value = b"\xff"[..].into();
    assert_eq!(
        shown(&Output::Get(output), style(Format::Yaml)),
        "---\nheader:\n  cluster_id: 14064829369057666914\n  member_id: 7234835788977491870\n  revision: \
         3\n  raft_term: 2\n\
         kvs:\n- key: a b\n  create_revision: 2\n  mod_revision: 3\n  version: 2\n  value: !!binary \
         \"/w==\"\ncount: 1\n"
    );
}

#[test]
fn protobuf_of_a_lease_is_its_header() {
    let header = Some(pb::ResponseHeader { revision: 2, ..Default::default() });
    let granted = Output::Grant(pb::LeaseGrantResponse { header, id: 7, ttl: 90, ..Default::default() });
    assert_eq!(style(Format::Protobuf).render(&granted).unwrap(), [0x18, 2]);
}

/// Responses with each field both set and empty.
fn responses_with_keys() -> Vec<Output> {
    let kvs = vec![KeyValue { lease: -7, ..pair("<k>", "on", [2, 3, 4]) }, KeyValue::default()];
    let range = pb::RangeResponse { header: header(3), kvs: kvs.clone(), more: true, count: 9 };
    let delete = pb::DeleteRangeResponse { header: Some(Default::default()), deleted: 2, prev_kvs: kvs };
    let Output::Txn(inner) = txn() else { unreachable!() };
    let responses = [None, Some(Response::ResponseTxn(inner))].map(|response| pb::ResponseOp { response });
    vec![
        put(),
        Output::Put(Default::default()),
        Output::Get(range),
        Output::Get(Default::default()),
        Output::Delete(delete),
        Output::Delete(Default::default()),
        Output::Txn(pb::TxnResponse { responses: responses.into(), ..Default::default() }),
    ]
}

#[test]
fn directly_written_responses_equal_those_that_their_descriptors_give() {
    for output in responses_with_keys() {
        for style in [style(Format::Json), style(Format::Yaml), Style { hex: true, ..style(Format::Yaml) }] {
            let expected = String::from_utf8(style.render_tree(&style.tree(&output)).unwrap()).unwrap();
            assert_eq!(shown(&output, style), expected);
        }
        assert_eq!(style(Format::Protobuf).render(&output).unwrap(), output.response().unwrap().1);
    }
}

#[test]
fn key_list_in_pages_equals_one_response() {
    let pairs = ["a", "b", "c"].map(|key| pair(key, "v", [2, 3, 4]));
    for format in [Format::Fields, Format::Json, Format::Yaml, Format::Protobuf] {
        for pages in [[&[][..], &pairs[..1], &[], &pairs[1..]], [&pairs[..0]; 4]] {
            let mut list = KeyList::to(Sink::in_memory(), style(format)).unwrap();
            pages.iter().zip(3..).for_each(|(page, revision)| list.add(header(revision), page).unwrap());

            let kvs = pages.concat();
            let count = kvs.len() as i64;
            let whole = Output::Get(pb::RangeResponse { header: header(3), kvs, more: false, count });
            assert_eq!(list.end(false, count).into_bytes(), style(format).render(&whole).unwrap());
        }
    }
}

fn key_tree(keys: &[&str]) -> Output {
    let mut tree = crate::key_tree::KeyTree::new(b"", b"/", 0);
    keys.iter().for_each(|key| tree.add(key.as_bytes()));
    Output::Tree(tree)
}

#[test]
fn key_tree_is_nested_in_yaml() {
    let expected = r#"---
name: ""
keys: 3
children:
- name: a/
  keys: 2
  children:
  - name: b
    keys: 1
  - name: c/
    keys: 1
    children:
    - name: d
      keys: 1
- name: e
  keys: 1
"#;
    assert_eq!(shown(&key_tree(&["a/b", "a/c/d", "e"]), style(Format::Yaml)), expected);
    assert_eq!(shown(&key_tree(&[]), style(Format::Json)), "{\"name\":\"\",\"keys\":0}\n");
}

#[test]
fn key_with_many_levels_does_not_overflow_the_stack() {
    const LEVELS: usize = 200_000;
    let json = shown(&key_tree(&[&"/".repeat(LEVELS)]), style(Format::Json));
    assert!(json.ends_with(&("]}".repeat(LEVELS) + "\n")));
}
