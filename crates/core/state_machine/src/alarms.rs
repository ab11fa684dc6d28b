//! Alarms: conditions that all members know and enforce, from the same log entry on.

use std::collections::BTreeSet;

use bytes::Bytes;
use mvcc::{Head, Table};
use prost::Message;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction};

use crate::RestoreError;

/// The active alarms.
///
/// In the store's alarm table, each alarm is a row whose key is the encoded `AlarmMember` and whose value is
/// empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    /// The type and the member ID of each alarm.
    active: BTreeSet<(i32, u64)>,
}

impl<'a> FromIterator<&'a AlarmMember> for Alarms {
    fn from_iter<I: IntoIterator<Item = &'a AlarmMember>>(alarms: I) -> Self {
        let active = alarms.into_iter().map(|alarm| (alarm.alarm, alarm.member_id));
        Alarms { active: active.collect() }
    }
}

impl Alarms {
    /// Loads a row of the store's alarm table.
    pub(crate) fn load(&mut self, key: &Bytes) -> Result<(), RestoreError> {
        let alarm =
            AlarmMember::decode(&key[..]).map_err(|error| RestoreError::new(Table::Alarm, key, error))?;
        self.active.insert((alarm.alarm, alarm.member_id));
        Ok(())
    }

    pub fn any(&self, alarm: AlarmType) -> bool {
        self.of_type(alarm as i32).next().is_some()
    }

    /// The alarms of one type, or all of them for `NONE`.
    pub fn list(&self, alarm: AlarmType) -> Vec<AlarmMember> {
        self.matching(alarm as i32)
    }

    /// Executes an alarm request, and returns the alarms that were listed or changed. `ACTIVATE` and
    /// `DEACTIVATE` name exactly one pair of member and type: member 0 does not mean all members.
    pub(crate) fn apply(&mut self, head: &mut Head, request: &AlarmRequest) -> Vec<AlarmMember> {
        let pair = (request.alarm, request.member_id);
        let row = message(&pair);
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.matching(request.alarm),
            Ok(AlarmAction::Activate) if request.alarm != AlarmType::None as i32 => {
                if self.active.insert(pair) {
                    head.table_put(Table::Alarm, &row.encode_to_vec(), b"");
                }
                vec![row]
            }
            Ok(AlarmAction::Deactivate) if self.active.remove(&pair) => {
                head.table_delete(Table::Alarm, &row.encode_to_vec());
                vec![row]
            }
            _ => vec![],
        }
    }

    fn matching(&self, alarm: i32) -> Vec<AlarmMember> {
        match alarm {
            0 => self.active.iter().map(message).collect(),
            alarm => self.of_type(alarm).collect(),
        }
    }

    fn of_type(&self, alarm: i32) -> impl Iterator<Item = AlarmMember> {
        self.active.range((alarm, 0)..=(alarm, u64::MAX)).map(message)
    }
}

fn message(&(alarm, member_id): &(i32, u64)) -> AlarmMember {
    AlarmMember { member_id, alarm }
}
