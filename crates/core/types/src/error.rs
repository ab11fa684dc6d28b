//! All errors that clients can see: one enum, and one table of their codes and texts.
//!
//! Clients match on these texts, so they are identical to etcd's. Four errors reach clients of etcd with
//! another code than etcd's own table gives them (`etcdserver: too many requests` with `Unknown`, for
//! example). Here they have the code that clients receive.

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

/// Declares [`ErrorKind`] together with the list of its variants, so that none is missing there.
macro_rules! error_kinds {
    ($($(#[$doc:meta])* $kind:ident,)*) => {
        /// The errors, named as in etcd.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum ErrorKind {
            $($(#[$doc])* $kind,)*
        }

        const KINDS: &[ErrorKind] = &[$(ErrorKind::$kind,)*];
    };
}

error_kinds! {
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidClientAPIVersion,
    InvalidSortOption,
    Compacted,
    FutureRev,
    NoSpace,
    LeaseNotFound,
    LeaseExist,
    LeaseTTLTooLarge,
    WatchCanceled,
    MemberExist,
    PeerURLExist,
    MemberBadURLs,
    MemberNotFound,
    MemberNotLearner,
    LearnerNotReady,
    TooManyLearners,
    ClusterIDMismatch,
    RequestTooLarge,
    RootUserNotExist,
    RootRoleNotExist,
    UserAlreadyExist,
    UserEmpty,
    UserNotFound,
    RoleAlreadyExist,
    RoleNotFound,
    RoleEmpty,
    AuthFailed,
    PermissionNotGiven,
    PermissionDenied,
    RoleNotGranted,
    PermissionNotGranted,
    AuthNotEnabled,
    InvalidAuthToken,
    InvalidAuthMgmt,
    AuthOldRevision,
    NoLeader,
    NotLeader,
    LeaderChanged,
    NotCapable,
    Stopped,
    Timeout,
    TimeoutDueToLeaderFail,
    TimeoutDueToConnectionLost,
    TimeoutWaitAppliedIndex,
    Unhealthy,
    Corrupt,
    NotSupportedForLearner,
    BadLeaderTransferee,
    WrongDowngradeVersionFormat,
    InvalidDowngradeTargetVersion,
    ClusterVersionUnavailable,
    DowngradeInProcess,
    NoInflightDowngrade,
    /// After a member change, too few of the members would be started. The code on the wire is `Unknown`.
    NotEnoughStarted,
    /// Too many committed entries are waiting to be applied. The code on the wire is `Unknown`.
    TooManyRequests,
    /// The client cancelled its request while it was being handled.
    ContextCanceled,
    /// A proposal has waited for a leader in vain, and raft never took it. Go's client repeats every call that
    /// ends with this code.
    ContextDeadlineExceeded,
    /// Raft refused the proposal.
    ProposalDropped,
    /// A lease request reached a member that is no longer the leader.
    NotPrimary,
    /// MoveLeader did not finish in time.
    LeaderTransferTimeout,
    /// A password was given for a user that has none.
    NoPasswordUser,
    /// This member has no key for signing tokens.
    VerifyOnly,
    /// A password is longer than bcrypt supports.
    PasswordTooLong,
    /// The request names an action that does not exist.
    UnknownMethod,
    /// A new user or role has a name that Go members cannot store.
    NameTooLong,
    /// The request names a type of alarm that does not exist.
    UnknownAlarm,
    /// A RangeStream request has a sort order.
    StreamSortUnsupported,
    /// A RangeStream request has revision bounds.
    StreamFilterUnsupported,
    /// The health service was asked about a service. It knows only the empty name.
    UnknownService,
    /// This member's log and its leader's contradict each other, so it follows no leader. Other members can
    /// respond.
    LogsContradict,
    /// This member is the only voter of its lineage, and has met another one that counts it as a member.
    TwoLineages,
    /// A watcher needs a change whose record is damaged. Other members can respond.
    HistoryUnreadable,
    /// For health checks: a write to this member's raft log does not end.
    LogStalled,
    /// For health checks: this member leads, and no quorum acknowledges its entries.
    CommitStalled,
}

impl ErrorKind {
    /// The errors after which a write may have taken effect, or may still do so. After any other error it has
    /// not, and never will. `docs/reference/write-errors.md` is the table for users.
    pub const UNKNOWN_OUTCOME: [ErrorKind; 4] = [
        ErrorKind::Timeout,
        ErrorKind::TimeoutDueToLeaderFail,
        ErrorKind::TimeoutDueToConnectionLost,
        ErrorKind::Stopped,
    ];

    /// The code and the text that a client receives.
    pub fn parts(self) -> (Code, &'static str) {
        use ErrorKind::*;
        match self {
            EmptyKey => (Code::InvalidArgument, "etcdserver: key is not provided"),
            KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
            ValueProvided => (Code::InvalidArgument, "etcdserver: value is provided"),
            LeaseProvided => (Code::InvalidArgument, "etcdserver: lease is provided"),
            TooManyOps => (
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
            ),
            DuplicateKey => (
                Code::InvalidArgument,
                "etcdserver: duplicate key given in txn request",
            ),
            InvalidClientAPIVersion => (Code::InvalidArgument, "etcdserver: invalid client api version"),
            InvalidSortOption => (Code::InvalidArgument, "etcdserver: invalid sort option"),
            Compacted => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            FutureRev => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            NoSpace => (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            ),
            LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
            LeaseExist => (Code::FailedPrecondition, "etcdserver: lease already exists"),
            LeaseTTLTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
            WatchCanceled => (Code::Canceled, "etcdserver: watch canceled"),
            MemberExist => (Code::FailedPrecondition, "etcdserver: member ID already exist"),
            PeerURLExist => (Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
            MemberBadURLs => (Code::InvalidArgument, "etcdserver: given member URLs are invalid"),
            MemberNotFound => (Code::NotFound, "etcdserver: member not found"),
            MemberNotLearner => (
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member",
            ),
            LearnerNotReady => (
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            TooManyLearners => (
                Code::FailedPrecondition,
                "etcdserver: too many learner members in cluster",
            ),
            ClusterIDMismatch => (Code::FailedPrecondition, "etcdserver: cluster ID mismatch"),
            RequestTooLarge => (Code::InvalidArgument, "etcdserver: request is too large"),
            RootUserNotExist => (Code::FailedPrecondition, "etcdserver: root user does not exist"),
            RootRoleNotExist => (
                Code::FailedPrecondition,
                "etcdserver: root user does not have root role",
            ),
            UserAlreadyExist => (Code::FailedPrecondition, "etcdserver: user name already exists"),
            UserEmpty => (Code::InvalidArgument, "etcdserver: user name is empty"),
            UserNotFound => (Code::FailedPrecondition, "etcdserver: user name not found"),
            RoleAlreadyExist => (Code::FailedPrecondition, "etcdserver: role name already exists"),
            RoleNotFound => (Code::FailedPrecondition, "etcdserver: role name not found"),
            RoleEmpty => (Code::InvalidArgument, "etcdserver: role name is empty"),
            AuthFailed => (
                Code::InvalidArgument,
                "etcdserver: authentication failed, invalid user ID or password",
            ),
            PermissionNotGiven => (Code::InvalidArgument, "etcdserver: permission not given"),
            PermissionDenied => (Code::PermissionDenied, "etcdserver: permission denied"),
            RoleNotGranted => (
                Code::FailedPrecondition,
                "etcdserver: role is not granted to the user",
            ),
            PermissionNotGranted => (
                Code::FailedPrecondition,
                "etcdserver: permission is not granted to the role",
            ),
            AuthNotEnabled => (
                Code::FailedPrecondition,
                "etcdserver: authentication is not enabled",
            ),
            InvalidAuthToken => (Code::Unauthenticated, "etcdserver: invalid auth token"),
            InvalidAuthMgmt => (Code::InvalidArgument, "etcdserver: invalid auth management"),
            AuthOldRevision => (Code::InvalidArgument, "etcdserver: revision of auth store is old"),
            NoLeader => (Code::Unavailable, "etcdserver: no leader"),
            NotLeader => (Code::FailedPrecondition, "etcdserver: not leader"),
            LeaderChanged => (Code::Unavailable, "etcdserver: leader changed"),
            NotCapable => (Code::FailedPrecondition, "etcdserver: not capable"),
            Stopped => (Code::Unavailable, "etcdserver: server stopped"),
            Timeout => (Code::Unavailable, "etcdserver: request timed out"),
            TimeoutDueToLeaderFail => (
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            TimeoutDueToConnectionLost => (
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to connection lost",
            ),
            TimeoutWaitAppliedIndex => (
                Code::Unavailable,
                "etcdserver: request timed out, waiting for the applied index took too long",
            ),
            Unhealthy => (Code::Unavailable, "etcdserver: unhealthy cluster"),
            Corrupt => (Code::DataLoss, "etcdserver: corrupt cluster"),
            NotSupportedForLearner => (
                Code::FailedPrecondition,
                "etcdserver: rpc not supported for learner",
            ),
            BadLeaderTransferee => (Code::FailedPrecondition, "etcdserver: bad leader transferee"),
            WrongDowngradeVersionFormat => (
                Code::InvalidArgument,
                "etcdserver: wrong downgrade target version format",
            ),
            InvalidDowngradeTargetVersion => (
                Code::InvalidArgument,
                "etcdserver: invalid downgrade target version",
            ),
            ClusterVersionUnavailable => (
                Code::FailedPrecondition,
                "etcdserver: cluster version not found during downgrade",
            ),
            DowngradeInProcess => (
                Code::FailedPrecondition,
                "etcdserver: cluster has a downgrade job in progress",
            ),
            NoInflightDowngrade => (Code::FailedPrecondition, "etcdserver: no inflight downgrade job"),
            NotEnoughStarted => (
                Code::Unknown,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            TooManyRequests => (Code::Unknown, "etcdserver: too many requests"),
            ContextCanceled => (Code::Canceled, "context canceled"),
            ContextDeadlineExceeded => (Code::DeadlineExceeded, "context deadline exceeded"),
            ProposalDropped => (Code::Unknown, "raft proposal dropped"),
            NotPrimary => (Code::Unknown, "not a primary lessor"),
            LeaderTransferTimeout => (
                Code::Unknown,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            NoPasswordUser => (
                Code::Unknown,
                "auth: authentication failed, password was given for no password user",
            ),
            VerifyOnly => (
                Code::Unknown,
                "auth: token signing attempted with verify-only key",
            ),
            PasswordTooLong => (Code::Unknown, "bcrypt: password length exceeds 72 bytes"),
            UnknownMethod => (Code::Unknown, "etcdserver: unknown method"),
            NameTooLong => (
                Code::InvalidArgument,
                "etcdserver: the name of a user or role is longer than 32768 bytes",
            ),
            UnknownAlarm => (
                Code::InvalidArgument,
                "etcdserver: there is no such type of alarm",
            ),
            StreamSortUnsupported => (
                Code::Unimplemented,
                "RangeStream does not support custom sort orders",
            ),
            StreamFilterUnsupported => (
                Code::Unimplemented,
                "RangeStream does not support revision filters",
            ),
            UnknownService => (Code::NotFound, "unknown service"),
            LogsContradict => (
                Code::Unavailable,
                "etcdserver: the log of this member contradicts that of its leader",
            ),
            TwoLineages => (
                Code::Unavailable,
                "etcdserver: another member has a different history of this cluster",
            ),
            HistoryUnreadable => (
                Code::Unavailable,
                "etcdserver: a change that the watch needs is damaged on this member",
            ),
            LogStalled => (
                Code::Unavailable,
                "etcdserver: the disk of this member does not finish writing the raft log",
            ),
            CommitStalled => (
                Code::Unavailable,
                "etcdserver: no quorum of the members finishes writing the raft log",
            ),
        }
    }

    pub fn code(self) -> Code {
        self.parts().0
    }

    /// The text that clients match on.
    pub fn text(self) -> &'static str {
        self.parts().1
    }

    /// The error that a text on the wire stands for. Only [`ErrorKind::TooManyRequests`] may be followed by details.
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

    /// Clients repeat a write after `DeadlineExceeded`, `Canceled` and errors about their token, but not after
    /// `Unavailable`.
    #[test]
    fn write_with_unknown_outcome_has_a_code_that_clients_do_not_repeat() {
        for error in ErrorKind::UNKNOWN_OUTCOME {
            assert_eq!(error.code(), Code::Unavailable, "{error}");
        }
    }
}
