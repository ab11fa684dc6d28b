//! The commands `auth`, `user` and `role`.

use std::ffi::OsString;

use proto::authpb::{Permission as Granted, UserAddOptions, permission};
use proto::etcdserverpb::*;
use types::ErrorKind;

use super::context::{self, Context, bytes, no_arguments, one_argument, text, wrong_argument_count};
use super::{prompt, user_with_role};
use crate::arguments::{Auth, Permission, Role, User};
use crate::failure::Failure;
use crate::notes;
use crate::output::Output;
use crate::ranges::{self, Range};

pub async fn auth(context: &Context, auth: Auth) -> Result<(), Failure> {
    match auth {
        Auth::Enable(arguments) => {
            no_arguments(&arguments.words, "auth enable command does not accept any arguments")?;
            enable(&context.connect().await?).await?;
            context::print(b"Authentication Enabled\n")
        }
        Auth::Disable(arguments) => {
            no_arguments(&arguments.words, "auth disable command does not accept any arguments")?;
            context.connect().await?.auth_disable(AuthDisableRequest {}).await?;
            context::print(b"Authentication Disabled\n")
        }
        Auth::Status(arguments) => {
            no_arguments(&arguments.words, "auth status command does not accept any arguments")?;
            let client = context.connect_without_leader().await?;
            let status = client.auth_status(AuthStatusRequest {}).await?;
            context.show(&Output::AuthStatus(status))
        }
    }
}

/// Enables authentication. If the user `root` lacks the role `root`, first creates that role and grants it to
/// the user.
async fn enable(client: &client::Client) -> Result<(), Failure> {
    match client.auth_enable(AuthEnableRequest {}).await {
        Err(error) if error.kind() == Some(ErrorKind::RootRoleNotExist) => {
            let name = || "root".to_owned();
            client.role_add(AuthRoleAddRequest { name: name() }).await?;
            let request = AuthUserGrantRoleRequest { user: name(), role: name() };
            client.user_grant_role(request).await?;
            client.auth_enable(AuthEnableRequest {}).await?;
            Ok(())
        }
        enabled => Ok(enabled.map(drop)?),
    }
}

pub async fn user(context: &Context, user: User) -> Result<(), Failure> {
    let (message, header) = match user {
        User::Add { words, interactive, new_user_password, no_password, readwrite, read } => {
            let word = name_argument(&words, "user", "add")?;
            let permissions = user_with_role::permissions(&read, &readwrite)?;
            if !no_password && new_user_password.starts_with("--") {
                return Err(flag_as_password());
            }
            let (name, password) = match word.split_once(':') {
                _ if no_password => (word.clone(), String::new()),
                _ if !new_user_password.is_empty() => (word.clone(), new_user_password),
                Some(("", _)) => return Err(Failure::arguments("empty user name is not allowed")),
                Some((name, password)) => (name.to_owned(), password.to_owned()),
                None => (word.clone(), password(&word, interactive)?),
            };
            if !no_password {
                // No login accepts an empty password, so `auth enable` would lock the operator out.
                if name == "root" && password.is_empty() {
                    return Err(empty_password());
                }
                warn_about_password(&password);
            }
            let request = AuthUserAddRequest {
                name: name.clone(),
                password,
                options: Some(UserAddOptions { no_password }),
                ..Default::default()
            };
            if !permissions.is_empty() {
                return user_with_role::add(context, request, permissions).await;
            }
            let response = context.connect().await?.user_add(request).await?;
            (format!("User {name} created"), response.header)
        }
        User::Delete(arguments) => {
            let name = name_argument(&arguments.words, "user", "delete")?;
            let request = AuthUserDeleteRequest { name: name.clone() };
            let response = context.connect().await?.user_delete(request).await?;
            (format!("User {name} deleted"), response.header)
        }
        User::Get { words, detail } => {
            return user_get(context, name_argument(&words, "user", "get")?, detail).await;
        }
        User::List(arguments) => {
            no_arguments(&arguments.words, "user list command requires no arguments")?;
            let response = context.connect().await?.user_list(AuthUserListRequest {}).await?;
            return context.show(&Output::UserList(response));
        }
        User::Passwd { words, interactive, new_user_password } => {
            let name = name_argument(&words, "user", "passwd")?;
            let password = match new_user_password {
                Some(password) if password.starts_with("--") => return Err(flag_as_password()),
                Some(password) => password,
                None => password(&name, interactive)?,
            };
            // The cluster would store no hash for an empty password, so that no password works any more.
            if password.trim().is_empty() {
                return Err(empty_password());
            }
            warn_about_password(&password);

            let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            let response = context.connect().await?.user_change_password(request).await?;
            ("Password updated".into(), response.header)
        }
        User::GrantRole(arguments) => {
            const NEEDS: &str = "user grant command requires user name and role name as its argument";
            let (user, role) = pair(&arguments.words, NEEDS)?;
            let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
            let response = context.connect().await?.user_grant_role(request).await?;
            (format!("Role {role} is granted to user {user}"), response.header)
        }
        User::RevokeRole(arguments) => {
            const NEEDS: &str = "user revoke-role requires user name and role name as its argument";
            let (user, role) = pair(&arguments.words, NEEDS)?;
            let request = AuthUserRevokeRoleRequest { name: user.clone(), role: role.clone() };
            let response = context.connect().await?.user_revoke_role(request).await?;
            (format!("Role {role} is revoked from user {user}"), response.header)
        }
    };
    context.show(&Output::AuthChange(message, header))
}

fn name_argument(words: &[OsString], kind: &str, command: &str) -> Result<String, Failure> {
    let needs = format!("{kind} {command} command requires {kind} name as its argument");
    // The error omits the argument, which may have the form `name:password`.
    text(one_argument(words, &needs)?).map_err(|_| {
        Failure::arguments(format!("the argument of {kind} {command} is not UTF-8"))
            .advice("Names and passwords must be UTF-8. Check the encoding of your terminal or script.")
    })
}

fn pair(words: &[OsString], message: &str) -> Result<(String, String), Failure> {
    match words {
        [first, second] => Ok((text(first)?, text(second)?)),
        _ => Err(wrong_argument_count(words, 2, message)),
    }
}

async fn user_get(context: &Context, name: String, detail: bool) -> Result<(), Failure> {
    let client = context.connect().await?;
    let response = client.user_get(AuthUserGetRequest { name: name.clone() }).await?;
    if !detail {
        return context.show(&Output::UserGet(name, response));
    }
    context::print(format!("User: {name}\n"))?;
    for role in response.roles {
        let response = client.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
        context::print(b"\n")?;
        context.show(&Output::RoleGet(role, response))?;
    }
    Ok(())
}

/// Reads a new password: from two prompts if `interactive` is set, else the first word of a line of standard
/// input.
fn password(name: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        let line = prompt::password_line()?;
        if line.split_whitespace().count() > 1 {
            notes::print(
                "Warning: only the first word of the input is used as the password. For a password with \
                 spaces, use --new-user-password."
                    .to_owned(),
            );
        }
        return Ok(line.split_whitespace().next().unwrap_or_default().to_owned());
    }
    let read = |text: String| {
        prompt::password(&text)
            .map_err(|error| Failure::arguments(format!("failed to ask password: {error}")))
    };
    let name = name_in_prompt(name);
    let first = read(format!("Password of {name}: "))?;
    if first.is_empty() {
        return Err(empty_password());
    }
    if read(format!("Type password of {name} again for confirmation: "))? == first {
        Ok(first)
    } else {
        Err(Failure::arguments("given passwords are different"))
    }
}

/// Hides the text after a colon. It may be a password, because `user add` accepts `name:password`. Such an
/// argument is not rejected, because a user name can contain a colon.
fn name_in_prompt(name: &str) -> String {
    name.split_once(':').map_or_else(|| name.to_owned(), |(visible, _)| format!("{visible}:***"))
}

fn empty_password() -> Failure {
    Failure::arguments("empty password").advice(
        "Nothing was changed. Without a terminal, pass --new-user-password=PASSWORD, or pipe the password \
         into the command with --interactive=false. If you used a variable, check that it is set. To add a \
         user that only has a certificate, use --no-password.",
    )
}

/// In `--new-user-password $UNSET --flag`, the shell drops the variable, and the flag becomes the password.
fn flag_as_password() -> Failure {
    Failure::arguments("the value of --new-user-password looks like another flag").advice(
        "Nothing was changed. If you used a variable, check that it is set. To set a password that begins \
         with --, pipe it into the command with --interactive=false.",
    )
}

/// Warns about a new password that probably comes from a mistake in a script.
fn warn_about_password(password: &str) {
    if password.is_empty() {
        notes::print(
            "Warning: the password is empty. Keelson refuses such a login, but an etcd member accepts it \
             from anyone. Set a password with `etcdctl user passwd`. For a user that only has a certificate, \
             use --no-password."
                .to_owned(),
        );
    } else if password.contains("${") {
        notes::print(
            "Warning: the password looks like an unexpanded variable, and is taken literally.".to_owned(),
        );
    } else {
        super::password::warn_about_invisible_part(password);
    }
}

pub async fn role(context: &Context, role: Role) -> Result<(), Failure> {
    match role {
        Role::Add(arguments) => {
            let name = name_argument(&arguments.words, "role", "add")?;
            let request = AuthRoleAddRequest { name: name.clone() };
            let response = context.connect().await?.role_add(request).await?;
            context.show(&Output::AuthChange(format!("Role {name} created"), response.header))
        }
        Role::Delete(arguments) => {
            let role = name_argument(&arguments.words, "role", "delete")?;
            let request = AuthRoleDeleteRequest { role: role.clone() };
            let response = context.connect().await?.role_delete(request).await?;
            context.show(&Output::AuthChange(format!("Role {role} deleted"), response.header))
        }
        Role::Get(arguments) => {
            let role = name_argument(&arguments.words, "role", "get")?;
            let request = AuthRoleGetRequest { role: role.clone() };
            let response = context.connect().await?.role_get(request).await?;
            context.show(&Output::RoleGet(role, response))
        }
        Role::List(arguments) => {
            no_arguments(&arguments.words, "role list command requires no arguments")?;
            let response = context.connect().await?.role_list(AuthRoleListRequest {}).await?;
            context.show(&Output::RoleList(response))
        }
        Role::GrantPermission(permission) => grant(context, &permission).await,
        Role::RevokePermission(permission) => revoke(context, &permission).await,
    }
}

async fn grant(context: &Context, permission: &Permission) -> Result<(), Failure> {
    const NEEDS: &str =
        "role grant command requires role name, permission type, and key [endkey] as its argument";
    let (role, kind, keys) = match &permission.words[..] {
        [role, kind, keys @ ..] if matches!(keys.len(), 1 | 2) => (role, kind, keys),
        words => return Err(wrong_argument_count(words, 4, NEEDS)),
    };
    let kind = match text(kind)?.to_lowercase().as_str() {
        "read" => permission::Type::Read,
        "write" => permission::Type::Write,
        "readwrite" => permission::Type::Readwrite,
        other => {
            return Err(Failure::arguments(format!("invalid permission type: {other}"))
                .advice("It is read, write, or readwrite."));
        }
    };
    let (role, range) = (text(role)?, permission_range(keys, permission)?);
    let request = AuthRoleGrantPermissionRequest {
        name: role.clone(),
        perm: Some(Granted {
            perm_type: kind.into(),
            key: range.key.into(),
            range_end: range.range_end.into(),
        }),
    };
    let response = context.connect().await?.role_grant_permission(request).await?;
    context.show(&Output::AuthChange(format!("Role {role} updated"), response.header))
}

async fn revoke(context: &Context, permission: &Permission) -> Result<(), Failure> {
    const NEEDS: &str = "role revoke-permission command requires role name and key [endkey] as its argument";
    let (role, keys) = match &permission.words[..] {
        [role, keys @ ..] if matches!(keys.len(), 1 | 2) => (text(role)?, keys),
        words => return Err(wrong_argument_count(words, 3, NEEDS)),
    };
    let range = permission_range(keys, permission)?;
    let request = AuthRoleRevokePermissionRequest {
        role: role.clone(),
        key: range.key.into(),
        range_end: range.range_end.clone().into(),
    };
    let response = context.connect().await?.role_revoke_permission(request).await?;
    context.show(&Output::RoleRevoke { role, key: bytes(&keys[0]), range_end: range.range_end, response })
}

/// The key range of a permission. An empty key becomes `\0`, the lowest one possible.
fn permission_range(words: &[OsString], flags: &Permission) -> Result<Range, Failure> {
    let (prefix, from_key) = (flags.prefix, flags.from_key);
    let key = bytes(&words[0]);
    match words.get(1) {
        _ if prefix && from_key => {
            Err(Failure::arguments("--from-key and --prefix flags are mutually exclusive"))
        }
        _ if key.is_empty() && (prefix || from_key) => Ok(ranges::from(&key)),
        _ if key.is_empty() => Ok(ranges::between(vec![0], None)),
        Some(_) if prefix => Err(Failure::arguments("unexpected endkey argument with --prefix flag")),
        Some(_) if from_key => Err(Failure::arguments("unexpected endkey argument with --from-key flag")),
        None if prefix => Ok(ranges::under(&key)),
        None if from_key => Ok(ranges::from(&key)),
        end => Ok(ranges::between(key, end)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompt_hides_a_password_in_the_name() {
        assert_eq!(name_in_prompt("app"), "app");
        assert_eq!(name_in_prompt("app:s3cret"), "app:***");
        assert_eq!(name_in_prompt("app:s3:cret"), "app:***");
    }
}
