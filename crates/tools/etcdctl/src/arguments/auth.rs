//! The commands that manage authentication, users and roles.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::Arguments;

#[derive(Debug, Subcommand)]
pub enum Auth {
    /// Enables authentication
    Enable(Arguments),
    /// Disables authentication
    Disable(Arguments),
    /// Shows whether authentication is enabled
    Status(Arguments),
}

#[derive(Debug, Subcommand)]
pub enum User {
    /// Adds a user
    #[command(override_usage = "etcdctl user add [options] <name or name:password>")]
    Add {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Prompt for the password; false reads it from standard input.
        #[arg(long, default_value = "true")]
        interactive: bool,
        /// The password.
        #[arg(long, default_value = "", hide_default_value = true)]
        new_user_password: String,
        /// Create a user without a password, who authenticates with a certificate.
        #[arg(long)]
        no_password: bool,
        /// Also create and grant a role of the same name, which may read and write the keys with this prefix.
        /// Can be repeated (Keelson).
        #[arg(long, value_name = "PREFIX")]
        readwrite: Vec<OsString>,
        /// Like --readwrite, for keys that the role may only read (Keelson).
        #[arg(long, value_name = "PREFIX")]
        read: Vec<OsString>,
    },
    /// Deletes a user
    #[command(override_usage = "etcdctl user delete [options] <name>")]
    Delete(Arguments),
    /// Shows the roles of a user
    #[command(override_usage = "etcdctl user get [options] <name>")]
    Get {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Include the permissions of the roles.
        #[arg(long)]
        detail: bool,
    },
    /// Lists all users
    List(Arguments),
    /// Sets a password
    #[command(override_usage = "etcdctl user passwd [options] <name>")]
    Passwd {
        #[arg(hide = true)]
        words: Vec<OsString>,
        /// Prompt for the password; false reads it from standard input.
        #[arg(long, default_value = "true")]
        interactive: bool,
        /// The new password, for use without a terminal or standard input. Other users of the machine can
        /// see it in the process list.
        #[arg(long, value_name = "PASSWORD")]
        new_user_password: Option<String>,
    },
    /// Grants a role to a user
    #[command(override_usage = "etcdctl user grant-role [options] <user> <role>")]
    GrantRole(Arguments),
    /// Revokes a role from a user
    #[command(override_usage = "etcdctl user revoke-role [options] <user> <role>")]
    RevokeRole(Arguments),
}

#[derive(Debug, Subcommand)]
pub enum Role {
    /// Adds a role
    #[command(override_usage = "etcdctl role add [options] <name>")]
    Add(Arguments),
    /// Deletes a role
    #[command(override_usage = "etcdctl role delete [options] <name>")]
    Delete(Arguments),
    /// Shows the permissions of a role
    #[command(override_usage = "etcdctl role get [options] <name>")]
    Get(Arguments),
    /// Lists all roles
    List(Arguments),
    /// Grants a permission
    #[command(override_usage = "etcdctl role grant-permission [options] <role> <read|write|readwrite> \
        <key> [range_end]")]
    GrantPermission(Permission),
    /// Revokes a permission
    #[command(override_usage = "etcdctl role revoke-permission [options] <role> <key> [range_end]")]
    RevokePermission(Permission),
}

#[derive(Args, Debug)]
pub struct Permission {
    #[arg(hide = true)]
    pub words: Vec<OsString>,
    /// Select all keys with this prefix.
    #[arg(long)]
    pub prefix: bool,
    /// Select all keys from this one on, in byte order.
    #[arg(long)]
    pub from_key: bool,
}
