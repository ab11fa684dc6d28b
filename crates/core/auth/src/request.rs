//! Requests about users and roles, and their results.

use bytes::Bytes;
use proto::authpb::Permission;
use proto::entry::{RoleGrantPermission, RoleRevokePermission, UserAdd, UserChangePassword, UserRole};
use proto::etcdserverpb::InternalAuthenticateRequest;

/// A request from the log about users, roles, or authentication itself. Names are bytes, because Go members
/// up to 3.6 accept names that are not UTF-8.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Enable,
    Disable,
    Status,
    /// Assigns a token. The password was already checked: see [`Credentials`](crate::Credentials).
    Authenticate(InternalAuthenticateRequest),
    UserAdd(UserAdd),
    UserGet(Bytes),
    UserList,
    UserDelete(Bytes),
    UserChangePassword(UserChangePassword),
    UserGrantRole(UserRole),
    UserRevokeRole(UserRole),
    RoleAdd(Bytes),
    RoleGet(Bytes),
    RoleList,
    RoleDelete(Bytes),
    RoleGrantPermission(RoleGrantPermission),
    RoleRevokePermission(RoleRevokePermission),
}

impl Request {
    /// The request's kind, as etcd's metrics name it.
    pub fn kind(&self) -> &'static str {
        match self {
            Request::Enable => "AuthEnable",
            Request::Disable => "AuthDisable",
            Request::Status => "AuthStatus",
            Request::Authenticate(_) => "Authenticate",
            Request::UserAdd(_) => "AuthUserAdd",
            Request::UserGet(_) => "AuthUserGet",
            Request::UserList => "AuthUserList",
            Request::UserDelete(_) => "AuthUserDelete",
            Request::UserChangePassword(_) => "AuthUserChangePassword",
            Request::UserGrantRole(_) => "AuthUserGrantRole",
            Request::UserRevokeRole(_) => "AuthUserRevokeRole",
            Request::RoleAdd(_) => "AuthRoleAdd",
            Request::RoleGet(_) => "AuthRoleGet",
            Request::RoleList => "AuthRoleList",
            Request::RoleDelete(_) => "AuthRoleDelete",
            Request::RoleGrantPermission(_) => "AuthRoleGrantPermission",
            Request::RoleRevokePermission(_) => "AuthRoleRevokePermission",
        }
    }

    /// The tokens that this request revokes.
    pub(crate) fn token_effect(&self) -> TokenEffect {
        match self {
            Request::Disable => TokenEffect::RevokeAll,
            Request::UserDelete(name) => TokenEffect::RevokeUser(name.clone()),
            Request::UserChangePassword(request) => TokenEffect::RevokeUser(request.name.clone()),
            _ => TokenEffect::None,
        }
    }

    /// Whether only a user with the role `root` may send this request. `UserGet` and `RoleGet` have rules of
    /// their own, which depend on the user or role. Every user may send `Status` and `Authenticate`.
    pub fn needs_root(&self) -> bool {
        match self {
            Request::Status | Request::Authenticate(_) | Request::UserGet(_) | Request::RoleGet(_) => false,
            Request::Enable
            | Request::Disable
            | Request::UserAdd(_)
            | Request::UserList
            | Request::UserDelete(_)
            | Request::UserChangePassword(_)
            | Request::UserGrantRole(_)
            | Request::UserRevokeRole(_)
            | Request::RoleAdd(_)
            | Request::RoleList
            | Request::RoleDelete(_)
            | Request::RoleGrantPermission(_)
            | Request::RoleRevokePermission(_) => true,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The request was carried out, and the response holds no data.
    Done,
    Status {
        enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    Authenticated {
        user: Bytes,
        /// Used only if the cluster has simple tokens.
        token: String,
        /// The auth revision.
        revision: u64,
    },
    /// All users, all roles, or the roles of a user.
    Names(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// A changed row of one of the stored auth tables, as key and value. A value of `None` deletes the row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// A row of the table `auth`.
    Setting(&'static [u8], Bytes),
    /// A row of the table `authUsers`.
    User(Bytes, Option<Bytes>),
    /// A row of the table `authRoles`.
    Role(Bytes, Option<Bytes>),
}

/// The effect of a request on tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TokenEffect {
    #[default]
    None,
    /// Assigns a new token to a user.
    Assign { token: String, user: Bytes },
    /// Revokes the tokens of this user.
    RevokeUser(Bytes),
    /// Revokes all tokens.
    RevokeAll,
}
