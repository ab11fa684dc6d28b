//! Tests of the public interface: the rules for users and roles, and the permissions that result from them.

mod effective_permissions;
mod users;
