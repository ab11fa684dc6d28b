//! The users and roles of a cluster, and what their permissions mean.

use bytes::Bytes;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use serde::Serialize;
use types::KeyRange;

use crate::base64;
use crate::listing::prefix_end;

#[derive(Serialize)]
pub struct Accounts {
    /// While authentication is off, the permissions have no effect.
    is_enabled: bool,
    users: Vec<User>,
    roles: Vec<Role>,
    /// The key about which the page asks, or empty.
    #[serde(skip)]
    key: Vec<u8>,
}

#[derive(Serialize)]
struct User {
    name: String,
    roles: Vec<String>,
}

#[derive(Serialize)]
struct Role {
    name: String,
    grants: Vec<Grant>,
}

#[derive(Serialize)]
struct Grant {
    /// `read`, `write` or `readwrite`.
    access: &'static str,
    /// `key`, `prefix`, `range`, `from` or `all`.
    form: &'static str,
    key: String,
    range_end: String,
    /// Whether the grant includes the key about which the page asks.
    has_key: bool,
}

impl Accounts {
    pub fn new(is_enabled: bool, key: Vec<u8>) -> Self {
        Accounts { is_enabled, users: Vec::new(), roles: Vec::new(), key }
    }

    pub fn add_user(&mut self, name: &[u8], roles: &[impl AsRef<[u8]>]) {
        let roles = roles.iter().map(|role| base64(role.as_ref())).collect();
        self.users.push(User { name: base64(name), roles });
    }

    pub fn add_role(&mut self, name: &[u8], permissions: &[Permission]) {
        let grants = permissions.iter().map(|permission| self.grant(permission)).collect();
        self.roles.push(Role { name: base64(name), grants });
    }

    fn grant(&self, permission: &Permission) -> Grant {
        let range = range_of(permission);
        Grant {
            access: match permission.perm_type() {
                Type::Read => "read",
                Type::Write => "write",
                Type::Readwrite => "readwrite",
            },
            form: match &range {
                KeyRange::One(_) => "key",
                KeyRange::Span(start, end) if prefix_end(start).map(Bytes::from).as_ref() == Some(end) => {
                    "prefix"
                }
                KeyRange::Span(..) => "range",
                KeyRange::From(_) => "from",
                KeyRange::All => "all",
            },
            key: base64(&permission.key),
            range_end: base64(&permission.range_end),
            has_key: !self.key.is_empty() && range.contains(&self.key),
        }
    }
}

/// Returns the ranges for which `permissions` grant `access`, which is `Read` or `Write`.
pub fn granted<'a>(permissions: impl IntoIterator<Item = &'a Permission>, access: Type) -> Vec<KeyRange> {
    let grants = |permission: &&Permission| [access, Type::Readwrite].contains(&permission.perm_type());
    permissions.into_iter().filter(grants).map(range_of).collect()
}

fn range_of(permission: &Permission) -> KeyRange {
    KeyRange::from_wire(permission.key.clone(), permission.range_end.clone())
}
