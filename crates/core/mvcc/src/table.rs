//! The small tables: etcd's bbolt buckets other than `key`.

use bytes::Bytes;

/// One of etcd's small buckets, with its number in the store's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// 8-byte big-endian lease id to `leasepb.Lease`.
    Lease = 1,
    /// `AlarmMember` as key, without a value.
    Alarm = 2,
    /// `authEnabled` and `authRevision`.
    Auth = 3,
    /// User name to `authpb.User`.
    AuthUsers = 4,
    /// Role name to `authpb.Role`.
    AuthRoles = 5,
    /// Hex member id to the member as JSON.
    Members = 6,
    /// Hex member id to `removed`.
    MembersRemoved = 7,
    /// `clusterVersion` and `downgrade`.
    Cluster = 8,
    /// The member's own metadata, for example `scheduledCompactRev`.
    Meta = 9,
}

impl Table {
    /// Every table, in the order of their numbers.
    pub const ALL: [Table; 9] = [
        Table::Lease,
        Table::Alarm,
        Table::Auth,
        Table::AuthUsers,
        Table::AuthRoles,
        Table::Members,
        Table::MembersRemoved,
        Table::Cluster,
        Table::Meta,
    ];

    /// The table that `number` stands for in the store's files.
    pub fn from_number(number: u8) -> Option<Table> {
        Self::ALL.get(usize::from(number).checked_sub(1)?).copied()
    }

    /// The bucket's name in etcd's database.
    pub fn name(self) -> &'static str {
        match self {
            Table::Lease => "lease",
            Table::Alarm => "alarm",
            Table::Auth => "auth",
            Table::AuthUsers => "authUsers",
            Table::AuthRoles => "authRoles",
            Table::Members => "members",
            Table::MembersRemoved => "members_removed",
            Table::Cluster => "cluster",
            Table::Meta => "meta",
        }
    }
}

/// One change in one of etcd's buckets other than `key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableChange {
    pub table: Table,
    pub key: Bytes,
    /// The new value; `None` if the key is deleted.
    pub value: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_numbers_are_unchanged() {
        for (at, table) in Table::ALL.into_iter().enumerate() {
            assert_eq!(table as usize, at + 1);
            assert_eq!(Table::from_number(table as u8), Some(table));
        }
        assert_eq!(Table::from_number(0), None);
        assert_eq!(Table::from_number(10), None);
    }
}
