//! The overlay that gives the members of Compose TLS.

use docs_tests::members::start;
use docs_tests::programs::Programs;
use docs_tests::sandbox;

use super::{Told, commands, compose_with};

pub(crate) fn compose_has_tls(programs: &Programs) -> Told {
    let mut members = compose_with("deploy/compose/tls.yml", "tls-secret")?;
    for member in &mut members {
        let mounted = member.env.insert("ETCD_TLS_SECRET_FILE".into(), "tls.secret".into());
        assert_eq!(mounted.as_deref(), Some("/run/secrets/tls-secret"), "{}", member.host);
    }

    let prelude = format!("etcdutl tls keygen tls.secret\nchmod 444 tls.secret\n{}", start(&members));
    let script = "
        ETCD_TLS_SECRET_FILE=tls.secret etcdutl tls ca >ca.crt
        for host in etcd1 etcd2 etcd3; do
            eventually etcdctl --endpoints=https://$host:2379 --cacert=ca.crt put key value
            eventually etcdctl --endpoints=http://$host:2379 get key
            fails curl -fsS http://$host:2380/members
            fails curl -fsS --insecure https://$host:2380/members
        done
    ";
    Ok(sandbox::run(programs, &prelude, &commands(script))?)
}
