//! All errors that clients can see: one enum, and one table of their codes and texts.
//!
//! Clients match on these texts, so they are identical to etcd's. For four errors, etcd sends a different
//! code than its own table lists (`Unknown` for `etcdserver: too many requests`, for example). The table here
//! has the codes that etcd actually sends.

use std::fmt;

/// The status codes of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

impl Code {
    /// The code's name as Go prints it, for example in the reason of a cancelled watch.
    pub fn name(self) -> &'static str {
        CODE_NAMES[self as usize]
    }
}

/// Go's names of all gRPC status codes, by number, including those that no error here uses.
pub const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Declares [`ErrorKind`] from rows that give the name, the code and the text of an error.
macro_rules! error_kinds {
    ($($(#[$doc:meta])* $kind:ident: $code:ident, $text:literal;)*) => {
        /// The errors, named as in etcd.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum ErrorKind {
            $($(#[$doc])* $kind,)*
        }

        const KINDS: &[ErrorKind] = &[$(ErrorKind::$kind,)*];

        impl ErrorKind {
            /// The code and the text that a client receives.
            pub fn parts(self) -> (Code, &'static str) {
                match self {
                    $(Self::$kind => (Code::$code, $text),)*
                }
            }
        }
    };
}

error_kinds! {
    EmptyKey: InvalidArgument, "etcdserver: key is not provided";
    KeyNotFound: InvalidArgument, "etcdserver: key not found";
    ValueProvided: InvalidArgument, "etcdserver: value is provided";
    LeaseProvided: InvalidArgument, "etcdserver: lease is provided";
    TooManyOps: InvalidArgument, "etcdserver: too many operations in txn request";
    DuplicateKey: InvalidArgument, "etcdserver: duplicate key given in txn request";
    InvalidClientAPIVersion: InvalidArgument, "etcdserver: invalid client api version";
    InvalidSortOption: InvalidArgument, "etcdserver: invalid sort option";
    Compacted: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FutureRev: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NoSpace: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    LeaseNotFound: NotFound, "etcdserver: requested lease not found";
    LeaseExist: FailedPrecondition, "etcdserver: lease already exists";
    LeaseTTLTooLarge: OutOfRange, "etcdserver: too large lease TTL";
    WatchCanceled: Canceled, "etcdserver: watch canceled";
    MemberExist: FailedPrecondition, "etcdserver: member ID already exist";
    PeerURLExist: FailedPrecondition, "etcdserver: Peer URLs already exists";
    MemberBadURLs: InvalidArgument, "etcdserver: given member URLs are invalid";
    MemberNotFound: NotFound, "etcdserver: member not found";
    MemberNotLearner: FailedPrecondition, "etcdserver: can only promote a learner member";
    LearnerNotReady: FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners: FailedPrecondition, "etcdserver: too many learner members in cluster";
    ClusterIDMismatch: FailedPrecondition, "etcdserver: cluster ID mismatch";
    RequestTooLarge: InvalidArgument, "etcdserver: request is too large";
    RootUserNotExist: FailedPrecondition, "etcdserver: root user does not exist";
    RootRoleNotExist: FailedPrecondition, "etcdserver: root user does not have root role";
    UserAlreadyExist: FailedPrecondition, "etcdserver: user name already exists";
    UserEmpty: InvalidArgument, "etcdserver: user name is empty";
    UserNotFound: FailedPrecondition, "etcdserver: user name not found";
    RoleAlreadyExist: FailedPrecondition, "etcdserver: role name already exists";
    RoleNotFound: FailedPrecondition, "etcdserver: role name not found";
    RoleEmpty: InvalidArgument, "etcdserver: role name is empty";
    AuthFailed: InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    PermissionNotGiven: InvalidArgument, "etcdserver: permission not given";
    PermissionDenied: PermissionDenied, "etcdserver: permission denied";
    RoleNotGranted: FailedPrecondition, "etcdserver: role is not granted to the user";
    PermissionNotGranted: FailedPrecondition, "etcdserver: permission is not granted to the role";
    AuthNotEnabled: FailedPrecondition, "etcdserver: authentication is not enabled";
    InvalidAuthToken: Unauthenticated, "etcdserver: invalid auth token";
    InvalidAuthMgmt: InvalidArgument, "etcdserver: invalid auth management";
    AuthOldRevision: InvalidArgument, "etcdserver: revision of auth store is old";
    NoLeader: Unavailable, "etcdserver: no leader";
    NotLeader: FailedPrecondition, "etcdserver: not leader";
    LeaderChanged: Unavailable, "etcdserver: leader changed";
    NotCapable: FailedPrecondition, "etcdserver: not capable";
    Stopped: Unavailable, "etcdserver: server stopped";
    Timeout: Unavailable, "etcdserver: request timed out";
    TimeoutDueToLeaderFail: Unavailable,
        "etcdserver: request timed out, possibly due to previous leader failure";
    TimeoutDueToConnectionLost: Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    TimeoutWaitAppliedIndex: Unavailable,
        "etcdserver: request timed out, waiting for the applied index took too long";
    Unhealthy: Unavailable, "etcdserver: unhealthy cluster";
    Corrupt: DataLoss, "etcdserver: corrupt cluster";
    NotSupportedForLearner: FailedPrecondition, "etcdserver: rpc not supported for learner";
    BadLeaderTransferee: FailedPrecondition, "etcdserver: bad leader transferee";
    WrongDowngradeVersionFormat: InvalidArgument, "etcdserver: wrong downgrade target version format";
    InvalidDowngradeTargetVersion: InvalidArgument, "etcdserver: invalid downgrade target version";
    ClusterVersionUnavailable: FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    DowngradeInProcess: FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    NoInflightDowngrade: FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// A membership change was refused, because too few members of the resulting cluster would have started.
    /// The code on the wire is `Unknown`.
    NotEnoughStarted: Unknown, "etcdserver: re-configuration failed due to not enough started members";
    /// Too many committed entries are waiting to be applied. The code on the wire is `Unknown`.
    TooManyRequests: Unknown, "etcdserver: too many requests";
    /// The client cancelled its request while it was being handled.
    ContextCanceled: Canceled, "context canceled";
    /// A proposal timed out while it waited for a leader, and was never passed to raft. Go's client retries
    /// every call that ends with this code.
    ContextDeadlineExceeded: DeadlineExceeded, "context deadline exceeded";
    /// Raft refused the proposal.
    ProposalDropped: Unknown, "raft proposal dropped";
    /// A lease request reached a member that is no longer the leader.
    NotPrimary: Unknown, "not a primary lessor";
    /// MoveLeader did not finish in time.
    LeaderTransferTimeout: Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// A password was given for a user that has none.
    NoPasswordUser: Unknown, "auth: authentication failed, password was given for no password user";
    /// This member has no key for signing tokens.
    VerifyOnly: Unknown, "auth: token signing attempted with verify-only key";
    /// A password is longer than bcrypt supports.
    PasswordTooLong: Unknown, "bcrypt: password length exceeds 72 bytes";
    /// The request names an action that does not exist.
    UnknownMethod: Unknown, "etcdserver: unknown method";
    /// A new user or role has a name that Go members cannot store.
    NameTooLong: InvalidArgument, "etcdserver: the name of a user or role is longer than 32768 bytes";
    /// The request names a type of alarm that does not exist.
    UnknownAlarm: InvalidArgument, "etcdserver: there is no such type of alarm";
    /// A RangeStream request has a sort order.
    StreamSortUnsupported: Unimplemented, "RangeStream does not support custom sort orders";
    /// A RangeStream request has revision bounds.
    StreamFilterUnsupported: Unimplemented, "RangeStream does not support revision filters";
    /// A health check named a service. Only the empty service name is known.
    UnknownService: NotFound, "unknown service";
    /// This member's log contradicts its leader's, so this member follows no leader. Other members can serve
    /// the request.
    LogsContradict: Unavailable, "etcdserver: the log of this member contradicts that of its leader";
    /// The cluster has split into two diverged copies. This member is the only voter in its copy, but has met
    /// a member of another copy that also lists this member.
    TwoLineages: Unavailable, "etcdserver: another member has a different history of this cluster";
    /// A watcher needs a change whose record is damaged on this member. Other members can serve the watch.
    HistoryUnreadable: Unavailable, "etcdserver: a change that the watch needs is damaged on this member";
    /// Reported by health checks: a write to this member's raft log hangs.
    /// A member whose files were removed while it ran also refuses writes with this error.
    LogStalled: Unavailable, "etcdserver: the disk of this member does not finish writing the raft log";
    /// Reported by health checks: this member is the leader, but no quorum acknowledges its entries.
    CommitStalled: Unavailable, "etcdserver: no quorum of the members finishes writing the raft log";
}

impl ErrorKind {
    /// The errors after which a write may have taken effect, or may still do so. After any other error, the
    /// write has not taken effect and never will. `docs/reference/write-errors.md` lists them for users.
    pub const UNKNOWN_OUTCOME: [ErrorKind; 4] = [
        ErrorKind::Timeout,
        ErrorKind::TimeoutDueToLeaderFail,
        ErrorKind::TimeoutDueToConnectionLost,
        ErrorKind::Stopped,
    ];

    pub fn code(self) -> Code {
        self.parts().0
    }

    /// The text that clients match on.
    pub fn text(self) -> &'static str {
        self.parts().1
    }

    /// Returns the error whose text is exactly `text`. As the only exception, details may follow the text of
    /// [`ErrorKind::TooManyRequests`].
    pub fn from_text(text: &str) -> Option<Self> {
        let details = text.strip_prefix(ErrorKind::TooManyRequests.text());
        if details.is_some_and(|details| details.starts_with(": ")) {
            return Some(ErrorKind::TooManyRequests);
        }
        KINDS.iter().copied().find(|kind| kind.text() == text)
    }
}

impl fmt::Display for ErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl std::error::Error for ErrorKind {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_stands_for_its_own_error() {
        for &kind in KINDS {
            assert_eq!(ErrorKind::from_text(kind.text()), Some(kind));
        }
        let detailed = ErrorKind::from_text("etcdserver: too many requests: wrong passwords");
        assert_eq!(detailed, Some(ErrorKind::TooManyRequests));
        for unknown in ["", "etcdserver: no leader today", "key etcdserver: no leader"] {
            assert_eq!(ErrorKind::from_text(unknown), None);
        }
    }

    /// Crate `client` exports the enum, so a new variant would break programs that match on all of them.
    #[test]
    fn error_kinds_stay_as_released() {
        assert_eq!(KINDS.len(), 80);
    }

    /// Clients repeat a write after `DeadlineExceeded`, `Canceled` and errors about their token, but not
    /// after `Unavailable`.
    #[test]
    fn write_with_unknown_outcome_has_a_code_that_clients_do_not_repeat() {
        for error in ErrorKind::UNKNOWN_OUTCOME {
            assert_eq!(error.code(), Code::Unavailable, "{error}");
        }
    }
}
