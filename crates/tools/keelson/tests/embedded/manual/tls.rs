use std::time::Duration;

use keelson::tls::{Identity, Settings, Trust};
use keelson::{Config, User};

pub fn secure_config(password: String) -> Config {
    let mut config = Config::new(["https://etcd1:2379"]);
    config.call_timeout = Some(Duration::from_secs(30));
    config.user = Some(User::Password { name: "shop".into(), password });
    config.tls = Some(Settings {
        trust: Trust::Authorities("ca.crt".into()),
        identity: Some(Identity { cert: "shop.crt".into(), key: "shop.key".into() }),
        ..Settings::default()
    });
    config
}
